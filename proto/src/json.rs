//! The field values of the JSON mapping: how numbers, bytes, enums and `null` are read and written.
//!
//! The generated code (pbjson) handles messages and fields, and calls this module for the values. Output is the same as
//! that of etcd's gateway: field names as in the `.proto` files, 64-bit numbers as strings, bytes in padded base64,
//! enums by name, and no zero values. Input may differ, as Go's decoders allow: camelCase names, numbers with or
//! without quotes, either base64 alphabet, enums by number, `null` for any field. Unknown fields are skipped.
//!
//! ```text
//! {"key":"Zm9v","limit":"10","sort_order":"ASCEND"}      as etcd writes it
//! {"key":"Zm9v\n","limit":1e1,"sortOrder":1,"x":null}    means the same
//! ```
use std::fmt;
use std::marker::PhantomData;

use base64::Engine;
use base64::alphabet;
use base64::engine::general_purpose::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use serde::de::value::StrDeserializer;
use serde::de::{Deserialize, Deserializer, Error, SeqAccess, Unexpected, Visitor};

/// Encodes bytes in the standard alphabet, with padding.
pub fn base64(bytes: impl AsRef<[u8]>) -> String {
    STANDARD.encode(bytes)
}

/// Like Go, ignores the unused low bits of the last digit. Unlike Go, accepts missing padding; etcd 3.6 does so partly.
const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_allow_trailing_bits(true)
    .with_decode_padding_mode(DecodePaddingMode::Indifferent);
const LENIENT_STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const LENIENT_URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// The value of a bytes field.
#[derive(Clone, Copy, Debug, Default)]
pub struct Base64<T>(pub T);

/// The value of an integer field of any size.
#[derive(Clone, Copy, Debug, Default)]
pub struct Number<T>(pub T);

/// The value of an enum field: its name or any number, which the server then checks. Like Go, reads an unknown name as
/// 0.
#[derive(Clone, Copy, Debug)]
pub struct Enum<T> {
    number: i32,
    of: PhantomData<T>,
}

impl<T> Enum<T> {
    /// Returns the number of the value.
    pub fn number(&self) -> i32 {
        self.number
    }
}

/// The values of a repeated enum field; unknown names are left out.
#[derive(Clone, Debug, Default)]
pub struct Enums<T>(Vec<Enum<T>>);

impl<T> IntoIterator for Enums<T> {
    type Item = Enum<T>;
    type IntoIter = std::vec::IntoIter<Enum<T>>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// The values of a repeated field; `null` means an empty list.
#[derive(Clone, Debug, Default)]
pub struct List<T>(Vec<T>);

impl<T> IntoIterator for List<T> {
    type Item = T;
    type IntoIter = std::vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

/// The value of any other field; `null` means the default of its type.
#[derive(Clone, Debug, Default)]
pub struct OrDefault<T>(pub T);

impl<'de, T: Deserialize<'de> + Default> Deserialize<'de> for OrDefault<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Option::<T>::deserialize(deserializer).map(|value| OrDefault(value.unwrap_or_default()))
    }
}

impl<'de, T: From<Vec<u8>>> Deserialize<'de> for Base64<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(BytesVisitor).map(|bytes| Base64(bytes.into()))
    }
}

struct BytesVisitor;

impl Visitor<'_> for BytesVisitor {
    type Value = Vec<u8>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("bytes in base64")
    }

    fn visit_unit<E: Error>(self) -> Result<Vec<u8>, E> {
        Ok(Vec::new())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Vec<u8>, E> {
        // Go ignores line breaks, which some encoders insert.
        let joined: String;
        let text = if text.contains(['\r', '\n']) {
            joined = text.replace(['\r', '\n'], "");
            &joined
        } else {
            text
        };
        let alphabet = if text.contains(['-', '_']) { LENIENT_URL_SAFE } else { LENIENT_STANDARD };
        alphabet.decode(text).map_err(|error| E::custom(format_args!("illegal base64 data: {error}")))
    }
}

impl<'de, T: TryFrom<i128>> Deserialize<'de> for Number<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let number = deserializer.deserialize_any(NumberVisitor { quoted: true })?;
        T::try_from(number)
            .map(Number)
            .map_err(|_| D::Error::custom(format_args!("{number} does not fit into its field")))
    }
}

struct NumberVisitor {
    /// Accepts numbers in quotes.
    quoted: bool,
}

impl Visitor<'_> for NumberVisitor {
    type Value = i128;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a whole number")
    }

    fn visit_unit<E: Error>(self) -> Result<i128, E> {
        Ok(0)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<i128, E> {
        Ok(number.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<i128, E> {
        Ok(number.into())
    }

    /// Accepts 1e3 and 2.0, which are integers, too.
    fn visit_f64<E: Error>(self, number: f64) -> Result<i128, E> {
        let whole = number.fract() == 0.0 && number.abs() < 1e30;
        if whole { Ok(number as i128) } else { Err(E::invalid_value(Unexpected::Float(number), &self)) }
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<i128, E> {
        let refused = || E::invalid_value(Unexpected::Str(text), &NumberVisitor { quoted: false });
        // Rust's parsers accept more than JSON allows, such as `+1`, `inf` and `.5`.
        let digits = text.strip_prefix('-').unwrap_or(text);
        let begins_well = digits.starts_with(|first: char| first.is_ascii_digit());
        if !self.quoted || !begins_well {
            return Err(refused());
        }

        match text.parse::<i128>() {
            Ok(number) => Ok(number),
            Err(_) => match text.parse::<f64>() {
                Ok(number) => self.visit_f64(number),
                Err(_) => Err(refused()),
            },
        }
    }
}

impl<'de, T: Deserialize<'de> + Into<i32>> Deserialize<'de> for Enum<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let known = Known::deserialize(deserializer)?.0;
        Ok(known.unwrap_or(Enum { number: 0, of: PhantomData }))
    }
}

impl<'de, T: Deserialize<'de> + Into<i32>> Deserialize<'de> for Enums<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let all = List::<Known<T>>::deserialize(deserializer)?;
        Ok(Enums(all.into_iter().filter_map(|one| one.0).collect()))
    }
}

/// The value of an enum, or `None` if its name is unknown.
struct Known<T>(Option<Enum<T>>);

impl<'de, T: Deserialize<'de> + Into<i32>> Deserialize<'de> for Known<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(EnumVisitor(PhantomData))
    }
}

struct EnumVisitor<T>(PhantomData<T>);

impl<T> EnumVisitor<T> {
    fn numbered<E: Error>(number: i128) -> Result<Known<T>, E> {
        let number = i32::try_from(number).map_err(|_| E::custom(format_args!("{number} is no enum's")))?;
        Ok(Known(Some(Enum { number, of: PhantomData })))
    }
}

impl<'de, T: Deserialize<'de> + Into<i32>> Visitor<'de> for EnumVisitor<T> {
    type Value = Known<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a name or a number")
    }

    fn visit_unit<E: Error>(self) -> Result<Known<T>, E> {
        Self::numbered(0)
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Known<T>, E> {
        Self::numbered(number.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Known<T>, E> {
        Self::numbered(number.into())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Known<T>, E> {
        NumberVisitor { quoted: false }.visit_f64(number).and_then(Self::numbered)
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<Known<T>, E> {
        match T::deserialize(StrDeserializer::<E>::new(name)) {
            Ok(value) => Self::numbered(value.into().into()),
            Err(_) => Ok(Known(None)),
        }
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for List<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ListVisitor(PhantomData)).map(List)
    }
}

struct ListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for ListVisitor<T> {
    type Value = Vec<T>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_unit<E: Error>(self) -> Result<Vec<T>, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
        let mut list = Vec::new();
        while let Some(item) = items.next_element()? {
            list.push(item);
        }
        Ok(list)
    }
}
