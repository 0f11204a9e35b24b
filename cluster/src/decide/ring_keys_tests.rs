//! Tests that late key-encryption keys are refused: a node that reported having none must not
//! accept them afterwards.

use nethical_fakes::MemoryDisk;

use super::*;

const GROUP: GroupId = GroupId(4);

async fn open(disk: &MemoryDisk) -> KekStore {
    let keyring = Keyring { ring_keys: [(1, [7; 32])].into(), ..Keyring::default() };
    KekStore::open(Arc::new(disk.clone()), Scope::new([5; 32]), &keyring, NodeId(2)).await.expect("it opens")
}

fn key(order: u64, byte: u8) -> (u64, KeyEncryptionKey) {
    (kek_id(&[byte; 32]), KeyEncryptionKey { group: GROUP.0, order, key: [byte; 32] })
}

#[tokio::test]
async fn who_says_that_it_has_no_past_key_takes_none_that_was_on_its_way() {
    let disk = MemoryDisk::new();
    let keys = open(&disk).await;
    let (past, first) = key(1, 1);
    let (number, second) = key(2, 2);
    assert!(keys.promise(GROUP, &[past], 2).await.expect("promised").is_empty(), "it was on its way here");
    assert!(keys.put(first).await.is_err(), "and comes late");
    keys.put(second).await.expect("the key in force");
    keys.put(KeyEncryptionKey { group: 5, ..first }).await.expect("another partition's");
    let again = open(&disk.reincarnate()).await;
    assert!(again.put(first).await.is_err() && again.get(GROUP, number).is_some(), "a restart forgets no promise");
}

#[tokio::test]
async fn nothing_is_promised_while_a_past_key_is_here() {
    let keys = open(&MemoryDisk::new()).await;
    let (past, first) = key(1, 1);
    let (_, in_vain) = key(1, 3);
    let (number, second) = key(2, 2);
    for kept in [first, in_vain, second] {
        keys.put(kept).await.expect("kept");
    }
    assert_eq!(keys.promise(GROUP, &[past], 2).await.expect("it answers"), [past]);
    keys.put(first).await.expect("it is still to be used");
    assert!(keys.destroy(GROUP, &[past]).await.expect("destroyed"));
    assert!(keys.promise(GROUP, &[past], 2).await.expect("promised").is_empty());
    assert_eq!(keys.of_order(GROUP, 1), None, "what was made in vain goes too");
    assert!(keys.put(first).await.is_err() && keys.get(GROUP, number).is_some());
}
