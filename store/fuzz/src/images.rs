//! Images, made of an input: checksums, the index and the totals are right unless the input says otherwise, so
//! that what is behind them is reached.
//!
//! ```text
//!   blocks │ for each: kind, contents │ then: which bytes are wrong
//! ```
use crate::Parts;

const MAGIC: &[u8; 16] = b"bramble image\r\n\x01";

/// The file.
pub fn of(parts: &mut Parts<'_>) -> Vec<u8> {
    let mut image = Image { file: MAGIC.to_vec(), ..Image::default() };
    let count = parts.byte() % 16;
    for _ in 0..count {
        let kind = parts.byte();
        let contents = parts.bytes();
        image.block(kind, contents);
    }

    let mut file = image.end();
    for _ in 0..parts.byte() % 3 {
        let place = usize::from(parts.short()) % file.len();
        file[place] ^= parts.byte();
    }
    file
}

#[derive(Default)]
struct Image {
    file: Vec<u8>,
    number: u32,
    crc: u32,
    history: Vec<u8>,
    histories: u64,
    keys: Vec<u8>,
    key_blocks: u64,
    content: crc32fast::Hasher,
    content_bytes: u64,
    /// Keys, versions, leases, users, roles.
    totals: [u64; 5],
}

impl Image {
    /// Where the next block is, as the index and the end say it.
    fn link(&self) -> Vec<u8> {
        [varint(self.file.len() as u64), varint(self.number.into()), self.crc.to_be_bytes().to_vec()].concat()
    }

    fn block(&mut self, kind: u8, contents: &[u8]) {
        match kind {
            2 => self.count_table(contents),
            3 => {
                let mut rows = Rows(contents);
                let main = rows.number();
                let mark = rows.number();
                self.history.extend([self.link(), varint(main), varint(mark >> 1)].concat());
                self.histories += 1;
                self.totals[1] += Rows(contents).count(|rows| {
                    (rows.number(), rows.number());
                    rows.bytes();
                });
            }
            4 => {
                let mut rows = Rows(contents);
                rows.number();
                let first = rows.bytes();
                self.keys.extend([self.link(), varint(first.len() as u64), first.to_vec()].concat());
                self.key_blocks += 1;
                self.totals[0] += Rows(contents).count(|rows| {
                    rows.number();
                    rows.bytes();
                    (rows.number(), rows.number(), rows.number());
                });
            }
            _ => {}
        }

        // What may be skipped is no part of the contents.
        if kind & 0x80 == 0 {
            self.content.update(&[kind]);
            self.content.update(&(contents.len() as u64).to_be_bytes());
            self.content.update(contents);
            self.content_bytes += contents.len() as u64;
        }
        self.seal(kind, contents);
    }

    fn count_table(&mut self, contents: &[u8]) {
        let Some((table, rows)) = contents.split_first() else { return };
        let count = Rows(rows).count(|rows| {
            rows.bytes();
            rows.bytes();
        });
        match table {
            b'l' => self.totals[2] += count,
            b'u' => self.totals[3] += count,
            _ => self.totals[4] += count,
        }
    }

    fn seal(&mut self, kind: u8, contents: &[u8]) {
        let length = contents.len() as u32;
        let mut head = vec![kind, 0, 0, 0];
        for number in [self.number, length, length] {
            head.extend(number.to_be_bytes());
        }

        let mut hasher = crc32fast::Hasher::new_with_initial(self.crc);
        hasher.update(&head);
        hasher.update(contents);
        self.crc = hasher.finalize();
        self.number += 1;
        self.file.extend(head);
        self.file.extend(self.crc.to_be_bytes());
        self.file.extend(contents);
    }

    fn end(mut self) -> Vec<u8> {
        let index =
            [varint(self.histories), self.history.clone(), varint(self.key_blocks), self.keys.clone()];
        let mut end = self.link();
        self.seal(5, &index.concat());
        for number in self.totals.into_iter().chain([self.content_bytes]) {
            end.extend(varint(number));
        }

        end.extend(varint(self.content.clone().finalize().into()));
        // Nobody made it, at no time.
        end.extend([0, 0, 0, 0]);
        let trailer = [
            &(self.file.len() as u64).to_be_bytes()[..],
            &self.number.to_be_bytes(),
            &self.crc.to_be_bytes(),
            b"bramble.",
        ];

        let trailer = trailer.concat();
        self.seal(6, &end);
        self.file.extend(trailer);
        self.file
    }
}

/// Contents of a block; what is cut short is zeros.
struct Rows<'a>(&'a [u8]);

impl<'a> Rows<'a> {
    fn number(&mut self) -> u64 {
        let mut number = 0;
        for at in 0..10 {
            let Some((byte, rest)) = self.0.split_first() else { return number };
            self.0 = rest;
            number |= u64::from(byte & 0x7f).checked_shl(7 * at).unwrap_or(0);
            if byte & 0x80 == 0 {
                break;
            }
        }
        number
    }

    fn bytes(&mut self) -> &'a [u8] {
        let length = self.number().min(self.0.len() as u64) as usize;
        let (bytes, rest) = self.0.split_at(length);
        self.0 = rest;
        bytes
    }

    fn count(mut self, mut row: impl FnMut(&mut Self)) -> u64 {
        let mut count = 0;
        while !self.0.is_empty() {
            row(&mut self);
            count += 1;
        }
        count
    }
}

fn varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}
