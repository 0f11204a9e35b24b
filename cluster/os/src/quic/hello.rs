//! Frames other than calls and answers: the hello that opens a stream, and the notice that an
//! answer cannot be sent.

use bytes::Bytes;

use nethical_env::Lane;
use nethical_protocol::frame;

use super::framing::Frame;

/// Kind of the first frame on every stream, sent by the side that opened it. Its body is the number
/// of the lane (one byte), then the id of the cluster (32 bytes).
const KIND_HELLO: u16 = 0xFFFF;
/// Sent instead of an answer: the call arrived, but its answer cannot be sent. The body gives the
/// reason as text.
pub(super) const KIND_NO_ANSWER: u16 = 0xFFFE;

/// Hello frame of a lane, from a node of this cluster.
pub(super) fn hello(lane: Lane, cluster_id: &[u8; 32]) -> Bytes {
    frame::encode(KIND_HELLO, 0, &[&[lane as u8], &cluster_id[..]].concat()).into()
}

/// Lane and cluster id named by a hello frame. `None` if it is none.
pub(super) fn read_hello(frame: &Frame) -> Option<(Lane, [u8; 32])> {
    let (number, cluster_id) = frame.body.split_first().filter(|_| frame.kind == KIND_HELLO)?;
    Some((*Lane::ALL.get(usize::from(*number))?, cluster_id.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_lane_reads_back_from_its_hello() {
        for lane in Lane::ALL {
            let bytes = hello(lane, &[7; 32]);
            let (header, body, _) = frame::decode(&bytes).expect("own frame");
            let frame = Frame { kind: header.kind, number: 0, body: Bytes::copy_from_slice(body) };
            assert_eq!(read_hello(&frame), Some((lane, [7; 32])));
        }
        let bad: [(u16, &'static [u8]); 5] =
            [(KIND_HELLO, &[5; 33]), (1, &[1; 33]), (KIND_HELLO, &[1; 32]), (KIND_HELLO, &[1; 34]), (KIND_HELLO, &[])];
        for (kind, body) in bad {
            assert_eq!(read_hello(&Frame { kind, number: 0, body: Bytes::from_static(body) }), None);
        }
    }
}
