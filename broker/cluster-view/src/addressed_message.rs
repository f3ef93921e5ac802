//! Defines the fields that the leader needs to store one message, and their encoding in a bundle. Decoding does not
//! copy.
//!
//! ```text
//! | queue: 4 | sys flag: 4 | flag: 4 | reconsume times: 4 | born: 8 |
//! | lengths of producer group, topic, properties and body: 4 each | producer group | topic | properties | body |
//! ```

use bytes::{Buf, BufMut};
use flotilla_api::properties;
use flotilla_api::remoting::headers::send::SendMessageHeader;

use super::RoutingKey;

const HEAD_BYTES: usize = 40;

/// A message as its producer sent it, addressed to a specific queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressedMessage<'a> {
    pub producer_group: &'a str,
    pub topic: &'a str,
    pub queue: u32,
    pub sys_flag: i32,
    /// The user's flag.
    pub flag: i32,
    pub reconsume_times: i32,
    pub born_timestamp: i64,
    pub properties: &'a str,
    pub body: &'a [u8],
}

impl<'a> AddressedMessage<'a> {
    /// Creates a message from a send header. Returns `None` if the header lets the server choose the queue.
    pub fn of(header: &SendMessageHeader<'a>, body: &'a [u8]) -> Option<Self> {
        Some(Self {
            producer_group: header.producer_group,
            topic: header.topic,
            queue: u32::try_from(header.queue).ok()?,
            sys_flag: header.sys_flag,
            flag: header.flag,
            reconsume_times: header.reconsume_times.unwrap_or_default(),
            born_timestamp: header.born_timestamp,
            properties: header.properties.unwrap_or_default(),
            body,
        })
    }

    /// Returns the routing key of the message's queue.
    pub fn routing_key(&self) -> RoutingKey<'a> {
        RoutingKey::Queue(self.topic, self.queue)
    }

    /// Returns the key that the leader has generated, or else the producer's.
    pub fn unique_key(&self, generated: Option<&'a str>) -> Option<&'a str> {
        generated.or_else(|| properties::get(self.properties, properties::UNIQUE_KEY))
    }

    fn parts(&self) -> [&'a [u8]; 4] {
        let [producer_group, topic, properties] = [self.producer_group, self.topic, self.properties].map(str::as_bytes);
        [producer_group, topic, properties, self.body]
    }

    /// Returns the number of bytes that [`AddressedMessage::put`] writes.
    pub fn encoded_len(&self) -> usize {
        HEAD_BYTES + self.parts().iter().map(|part| part.len()).sum::<usize>()
    }

    pub fn put(&self, out: &mut Vec<u8>) {
        let mut head = [0; HEAD_BYTES];
        let mut cursor = &mut head[..];
        cursor.put_u32(self.queue);
        cursor.put_i32(self.sys_flag);
        cursor.put_i32(self.flag);
        cursor.put_i32(self.reconsume_times);
        cursor.put_i64(self.born_timestamp);
        for part in self.parts() {
            cursor.put_u32(u32::try_from(part.len()).expect("a frame is far below 4 GiB"));
        }
        out.reserve(self.encoded_len());
        out.extend_from_slice(&head);
        self.parts().iter().for_each(|part| out.extend_from_slice(part));
    }

    /// Decodes the first message, and advances `bytes` past it.
    pub fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let mut head = &head[..];
        let queue = head.get_u32();
        let [sys_flag, flag, reconsume_times] = std::array::from_fn(|_| head.get_i32());
        let born_timestamp = head.get_i64();
        let [group_bytes, topic_bytes, properties_bytes, body_bytes] = std::array::from_fn(|_| head.get_u32() as usize);
        let text_bytes = group_bytes.checked_add(topic_bytes)?.checked_add(properties_bytes)?;
        let (text, rest) = rest.split_at_checked(text_bytes)?;
        let (body, rest) = rest.split_at_checked(body_bytes)?;
        let (producer_group, text) = std::str::from_utf8(text).ok()?.split_at_checked(group_bytes)?;
        let (topic, properties) = text.split_at_checked(topic_bytes)?;
        *bytes = rest;
        Some(Self {
            producer_group,
            topic,
            queue,
            sys_flag,
            flag,
            reconsume_times,
            born_timestamp,
            properties,
            body,
        })
    }
}

/// Decodes consecutive messages into `messages` and returns their number, or `None` if the bytes are malformed.
pub fn read_all<'a>(mut bytes: &'a [u8], messages: &mut Vec<AddressedMessage<'a>>) -> Option<usize> {
    let before = messages.len();
    while !bytes.is_empty() {
        let message = AddressedMessage::take(&mut bytes)?;
        if messages.len() == before {
            messages.reserve(1 + bytes.len().div_ceil(message.encoded_len()));
        }
        messages.push(message);
    }
    Some(messages.len() - before)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MESSAGE: AddressedMessage<'static> = AddressedMessage {
        producer_group: "ä",
        topic: "T",
        queue: 1,
        sys_flag: 2,
        flag: -1,
        reconsume_times: 4,
        born_timestamp: 5,
        properties: "a\u{1}b",
        body: b"\xff",
    };

    fn read(bytes: &[u8]) -> Option<Vec<AddressedMessage<'_>>> {
        let mut messages = vec![MESSAGE];
        let count = read_all(bytes, &mut messages)?;
        Some(messages.split_off(messages.len() - count))
    }

    #[test]
    fn encoding_matches_golden_bytes_and_truncation_is_rejected() {
        let mut bytes = Vec::new();
        MESSAGE.put(&mut bytes);
        let golden = b"\0\0\0\x01\0\0\0\x02\xff\xff\xff\xff\0\0\0\x04\0\0\0\0\0\0\0\x05\
            \0\0\0\x02\0\0\0\x01\0\0\0\x03\0\0\0\x01\xc3\xa4Ta\x01b\xff";
        assert_eq!((&bytes[..], bytes.len()), (&golden[..], MESSAGE.encoded_len()));
        let other = AddressedMessage { body: b"", ..MESSAGE };
        other.put(&mut bytes);
        assert_eq!(read(&bytes), Some(vec![MESSAGE, other]));
        for end in (1..bytes.len()).filter(|end| *end != golden.len()) {
            assert_eq!(read(&bytes[..end]), None, "cut at {end}");
        }
    }

    #[test]
    fn length_that_splits_utf8_character_is_rejected() {
        let mut bytes = Vec::new();
        MESSAGE.put(&mut bytes);
        (bytes[27], bytes[31]) = (1, 2);
        assert_eq!(read(&bytes), None);
    }
}
