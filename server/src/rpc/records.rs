//! Encodes the records of a range directly. Through prost's types, each would be converted, and its key and value be
//! cloned and dropped once more.
use bramble_core::codec::{key_value_field_bytes, put_key_value_field};
use bramble_core::types::RangeReply;
use bramble_proto::etcdserverpb as pb;
use bytes::Bytes;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len};

use super::convert;
use super::framing::{PREFIX_BYTES, Prefix};
use crate::client::{EncodedChunk, Header};

/// The numbers of `RangeResponse.kvs`, `DeleteRangeResponse.prev_kvs` and `RangeStreamResponse.range_response`.
pub(super) const RANGE_RECORDS: u8 = 2;
pub(super) const DELETED_RECORDS: u8 = 3;
const CHUNK_RANGE: u32 = 1;

/// The fields of a `RangeResponse` before and after its records.
#[derive(Default)]
struct AroundRecords {
    head: pb::RangeResponse,
    rest: pb::RangeResponse,
}

impl AroundRecords {
    fn new(header: Header, more: bool, count: i64) -> AroundRecords {
        let head = pb::RangeResponse { header: Some(convert::header(header)), ..Default::default() };
        AroundRecords { head, rest: pb::RangeResponse { more, count, ..Default::default() } }
    }

    fn length(&self) -> usize {
        self.head.encoded_len() + self.rest.encoded_len()
    }
}

/// Encodes the response to a range, with its length prefix.
pub(super) fn range_response(header: Header, RangeReply { kvs, more, count, .. }: RangeReply) -> Bytes {
    let around = AroundRecords::new(header, more, count);
    let length = around.length() + kvs.iter().map(key_value_field_bytes).sum::<usize>();

    let mut wire = Vec::with_capacity(PREFIX_BYTES + length);
    wire.extend(Prefix::plain(length).bytes());
    around.head.encode_raw(&mut wire);
    for kv in &kvs {
        put_key_value_field(&mut wire, RANGE_RECORDS, kv);
    }
    around.rest.encode_raw(&mut wire);
    wire.into()
}

/// Returns the pieces of a message of a streamed range, with its length prefix. Only the last chunk has a header.
pub(super) fn range_chunk(EncodedChunk { page, end }: EncodedChunk) -> impl Iterator<Item = Bytes> {
    let around = end.map_or_default(|end| AroundRecords::new(end.header, end.more, end.count));
    let length = around.length() + page.fields.len();

    let message_length = key_len(CHUNK_RANGE) + encoded_len_varint(length as u64) + length;
    let mut head = Prefix::plain(message_length).bytes().to_vec();
    encode_key(CHUNK_RANGE, WireType::LengthDelimited, &mut head);
    encode_varint(length as u64, &mut head);
    around.head.encode_raw(&mut head);

    [head.into(), page.fields, around.rest.encode_to_vec().into()]
        .into_iter()
        .filter(|piece| !piece.is_empty())
}

#[cfg(test)]
mod tests {
    use bramble_core::mvcc::{EncodedPage, Page};
    use bramble_core::types::{KeyValue, LeaseId};

    use super::*;
    use crate::client::RangeEndOfStream;
    use crate::rpc::framing::encoded;

    #[test]
    fn the_bytes_are_those_of_prost() {
        let record = |value_bytes: usize, number: i64| KeyValue {
            key: "k".into(),
            value: vec![7; value_bytes].into(),
            create_revision: number,
            mod_revision: number / 2,
            version: 1,
            lease: LeaseId(-number),
        };
        let mut kvs: Vec<_> =
            (0..300).chain(16_300..16_400).map(|bytes| record(bytes, 1 << (bytes % 63))).collect();
        kvs.push(KeyValue::default());

        let header = Header { cluster_id: 1, member_id: 2, revision: 3, raft_term: 4 };
        let reply = RangeReply { kvs: kvs.clone(), more: true, count: 999, revision: 3 };
        let response = convert::range_response(convert::header(header), reply.clone());
        assert!(range_response(header, reply) == encoded(&response));

        let page = EncodedPage::of(&Page { kvs, ..Page::default() }, RANGE_RECORDS);
        let chunk = EncodedChunk { page, end: Some(RangeEndOfStream { header, more: true, count: 999 }) };
        let pieces = Vec::from_iter(range_chunk(chunk));
        assert!(pieces.concat() == encoded(&pb::RangeStreamResponse { range_response: Some(response) }));
    }
}
