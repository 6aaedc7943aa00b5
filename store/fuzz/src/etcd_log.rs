//! Files of etcd's log, made of an input: lengths, checksums and the order of entries are right unless the input
//! says otherwise, so that what is behind them is reached.
//!
//! ```text
//!   files │ for each: records │ for each: kind, oddities, data    kind: entry, members, state, snapshot, new file
//! ```
use crate::Parts;

/// Names and contents. The first entry is 1.
pub fn of(parts: &mut Parts<'_>) -> Vec<(String, Vec<u8>)> {
    let mut log = Log { files: Vec::new(), crc: 0, index: 0, term: 1 };
    log.file();
    while !parts.is_empty() && log.files.len() < 4 {
        log.step(parts);
    }

    for _ in 0..parts.byte() % 3 {
        let at = usize::from(parts.byte()) % log.files.len();
        let bytes = &mut log.files[at].1;
        let place = usize::from(parts.short()) % bytes.len();
        bytes[place] ^= parts.byte();
    }
    log.files
}

struct Log {
    files: Vec<(String, Vec<u8>)>,
    crc: u32,
    index: u64,
    term: u64,
}

impl Log {
    fn file(&mut self) {
        let name = format!("{:016x}-{:016x}.wal", self.files.len(), self.index + 1);
        self.files.push((name, Vec::new()));
        let record = [number(1, 4), number(2, self.crc.into())].concat();
        self.frame(&record, 0);
        self.record(1, &[number(1, 9), number(2, 7)].concat(), 0);
    }

    fn step(&mut self, parts: &mut Parts<'_>) {
        let kind = parts.byte();
        let odd = parts.byte();
        match kind % 8 {
            0 => self.file(),
            1 => {
                let commit = self.index.saturating_sub(u64::from(odd & 3));
                self.record(3, &[number(1, self.term), number(2, 9), number(3, commit)].concat(), odd);
            }
            2 => {
                let data = [number(1, self.index + u64::from(odd & 3)), number(2, self.term)].concat();
                self.record(5, &data, odd);
            }
            3 => {
                let change = [number(2, u64::from(odd & 3)), number(3, 9)].concat();
                self.entry(1, &change, odd);
            }
            4 => self.record(u64::from(odd % 8), parts.bytes(), 0),
            _ => self.entry(0, parts.bytes(), odd),
        }
    }

    fn entry(&mut self, kind: u64, data: &[u8], odd: u8) {
        self.term += u64::from(odd >> 6 & 1);
        let index = (self.index + 1).saturating_sub(u64::from(odd >> 4 & 3));
        let head = [number(1, kind), number(2, self.term), number(3, index)].concat();
        self.record(2, &[head, bytes(4, data)].concat(), odd);
        self.index = index;
    }

    fn record(&mut self, kind: u64, data: &[u8], odd: u8) {
        self.crc = crc32c::crc32c_append(self.crc, data);
        self.frame(&[number(1, kind), number(2, self.crc.into()), bytes(3, data)].concat(), odd);
    }

    /// A length is wrong now and then.
    fn frame(&mut self, record: &[u8], odd: u8) {
        let padding = record.len().wrapping_neg() % 8;
        let mark = if padding == 0 { 0 } else { (0x80 | padding as u64) << 56 };
        let length = record.len() as u64 + if odd == 255 { 1 << 40 } else { 0 };
        let last = self.files.len() - 1;
        let file = &mut self.files[last].1;
        file.extend_from_slice(&(length | mark).to_le_bytes());
        file.extend_from_slice(record);
        file.resize(file.len() + padding, 0);
    }
}

/// A number's field.
pub fn number(field: u64, value: u64) -> Vec<u8> {
    [varint(field << 3), varint(value)].concat()
}

/// A field of bytes, of a text or of a message.
pub fn bytes(field: u64, value: &[u8]) -> Vec<u8> {
    [varint(field << 3 | 2), varint(value.len() as u64), value.to_vec()].concat()
}

fn varint(mut value: u64) -> Vec<u8> {
    let mut out = Vec::new();
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}
