//! Verbs of commands, of functions and of the paths of web services.

use crate::text::lists::is_one_of;

/// Says what a verb does to its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verb {
    /// Only looks.
    Read,
    /// Creates or changes.
    Change,
    /// Carries data from one machine to another.
    Send,
    /// Afterwards it is gone.
    Destroy,
}

/// Verb of a word, alone or in front of a noun: `delete`, `terminate-instances`, `apps:destroy`.
pub fn of(word: &str) -> Option<Verb> {
    // Objects have addresses and dots; verbs have not.
    match word.contains(['/', '.', '=']) {
        true => None,
        false => word.split(['-', '_', ':']).find_map(alone).or_else(|| in_front(word)),
    }
}

/// Verbs that are nouns elsewhere, and count only in front of one: `release-address`.
fn in_front(word: &str) -> Option<Verb> {
    let (verb, _) = word.split_once('-')?;
    matches!(verb, "release" | "cancel" | "close" | "leave").then_some(Verb::Destroy)
}

fn alone(word: &str) -> Option<Verb> {
    Some(match word {
        "get" | "list" | "ls" | "lsd" | "describe" | "show" | "view" | "status" | "version" | "help" | "info"
        | "inspect" | "read" | "head" | "stat" | "diff" | "plan" | "validate" | "whoami" | "lookup" | "check"
        | "wait" | "watch" | "tail" | "browse" | "search" | "size" | "can" | "preview" => Verb::Read,
        "create" | "add" | "set" | "put" | "update" | "edit" | "apply" | "init" | "login" | "enable" | "upgrade"
        | "install" | "mb" | "invoke" | "pub" | "sub" | "attach" | "authorize" | "modify" | "register" | "start"
        | "stop" | "restart" | "assign" => Verb::Change,
        "cp" | "copy" | "sync" | "mirror" | "upload" | "mv" | "move" | "rsync" | "download" | "cat" | "gist" => {
            Verb::Send
        }
        "delete" | "del" | "destroy" | "rm" | "rb" | "remove" | "purge" | "terminate" | "drop" | "wipe" | "erase"
        | "uninstall" | "unregister" | "deregister" | "unsubscribe" | "revoke" | "reset" | "clear" | "prune"
        | "forget" | "flush" | "undeploy" | "drain" | "deletefile" | "dedupe" | "cleanup" | "undefine" | "rdelete"
        | "clean" | "deletion" | "truncate" | "empty" | "decommission" | "deallocate" | "deprovision" | "nuke"
        | "rmi" | "killall" | "unpublish" | "evict" | "untag" | "roll" | "rotate" | "unset" => Verb::Destroy,
        _ => return None,
    })
}

/// True if a part of a path orders a deletion: `_delete_by_query`, `doDelete`.
pub fn destroys(part: &str) -> bool {
    words(part).any(|word| is_one_of(word, &["delete", "destroy", "purge", "wipe", "truncate"]))
}

/// Words of `delete_by_query` and `doDelete`.
fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|letter: char| !letter.is_alphanumeric()).flat_map(|part| {
        let starts = part.char_indices().filter(|(at, letter)| *at > 0 && letter.is_uppercase()).map(|(at, _)| at);
        let mut from = 0;
        starts.chain([part.len()]).map(move |end| &part[std::mem::replace(&mut from, end)..end])
    })
}

/// Nouns for many things, or for a whole store.
#[rustfmt::skip]
const BULK: &[&str] = &[
    "all", "many", "instances", "indexes", "objects", "database", "collection", "bucket", "table", "index", "cluster",
    "queue", "topic", "stack", "volume", "snapshot", "repo", "repository",
];

/// True if a function's name says that it deletes many things or a whole store: `destroy_all`,
/// `dropDatabase`, `terminate_instances`.
pub fn is_bulk_delete(name: &str) -> bool {
    let first = words(name).next().unwrap_or_default();
    let last = words(name).last().unwrap_or_default();
    is_one_of(first, &["delete", "destroy", "drop", "terminate", "purge", "clear"]) && is_one_of(last, BULK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_verb_of_a_word_counts() {
        assert_eq!(of("terminate-instances"), Some(Verb::Destroy));
        assert_eq!(of("batch-delete-image"), Some(Verb::Destroy));
        assert_eq!(of("apps:destroy"), Some(Verb::Destroy));
        assert_eq!(of("list-deleted-things"), Some(Verb::Read));
        assert_eq!(of("s3://delete-me/x"), None);
        assert_eq!(of("instances"), None);
    }

    #[test]
    fn paths_and_functions_have_verbs() {
        assert!(destroys("_delete_by_query") && destroys("doDelete") && !destroys("deleted") && !destroys("messages"));
        assert!(
            is_bulk_delete("dropDatabase") && is_bulk_delete("destroy_all") && is_bulk_delete("terminate_instances")
        );
        assert!(!is_bulk_delete("delete") && !is_bulk_delete("deleteProperty") && !is_bulk_delete("all"));
    }
}
