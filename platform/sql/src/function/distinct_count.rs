//! Counts different values approximately, in at most two kilobytes: with all hashes while there are few, then with
//! HyperLogLog (Flajolet and others, 2007).
//!
//! ```text
//! hashes      8 bytes each, in order, fewer than 256 of them
//! registers   2049 bytes: a zero, then 2^11 registers
//! ```

use crate::value::{Value, encode_row};

const REGISTERS: usize = 1 << 11;
const HASHES_MAX: usize = 255;

fn hash(value: &Value) -> u64 {
    let bytes = encode_row(std::slice::from_ref(value));
    let mut hash = 0xcbf2_9ce4_8422_2325u64;
    for byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    }
    // Mix the hash, because its upper bits are poorly distributed.
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    hash = hash.wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    hash ^ (hash >> 33)
}

fn bytes(state: &Value) -> &[u8] {
    match state {
        Value::Bytes(bytes) => bytes,
        _ => &[],
    }
}

fn hashes(state: &[u8]) -> impl Iterator<Item = u64> + '_ {
    state.as_chunks().0.iter().copied().map(u64::from_be_bytes)
}

fn is_registers(state: &[u8]) -> bool {
    state.len() == REGISTERS + 1
}

fn register(registers: &mut [u8], hash: u64) {
    let at = 1 + usize::try_from(hash >> 53).unwrap_or(0);
    let rank = (hash << 11 | 1 << 10).leading_zeros() + 1;
    registers[at] = registers[at].max(u8::try_from(rank).unwrap_or(u8::MAX));
}

fn as_registers(state: &[u8]) -> Vec<u8> {
    if is_registers(state) {
        return state.to_vec();
    }
    let mut registers = vec![0; REGISTERS + 1];
    hashes(state).for_each(|hash| register(&mut registers, hash));
    registers
}

fn add_hash(state: &[u8], hash: u64) -> Option<Vec<u8>> {
    if is_registers(state) {
        let mut registers = state.to_vec();
        register(&mut registers, hash);
        return Some(registers);
    }
    let mut all: Vec<u64> = hashes(state).collect();
    let at = all.binary_search(&hash).err()?;
    all.insert(at, hash);
    let bytes: Vec<u8> = all.iter().flat_map(|hash| hash.to_be_bytes()).collect();
    Some(if all.len() > HASHES_MAX {
        as_registers(&bytes)
    } else {
        bytes
    })
}

pub(crate) fn add(state: &mut Value, value: &Value) {
    if let Some(changed) = add_hash(bytes(state), hash(value)) {
        *state = Value::Bytes(changed.into());
    }
}

pub(crate) fn merge(a: &Value, b: &Value) -> Value {
    let (a, b) = (bytes(a), bytes(b));
    if !is_registers(b) {
        let all = hashes(b).fold(a.to_vec(), |all, hash| add_hash(&all, hash).unwrap_or(all));
        return Value::Bytes(all.into());
    }
    let registers = as_registers(a);
    Value::Bytes(registers.iter().zip(b).map(|(a, b)| *a.max(b)).collect())
}

pub(crate) fn estimate(state: &Value) -> i64 {
    let state = bytes(state);
    if !is_registers(state) {
        return i64::try_from(state.len() / 8).unwrap_or(0);
    }
    let size = REGISTERS as f64;
    let sum: f64 = state[1..].iter().map(|&rank| 2f64.powi(-i32::from(rank))).sum();
    let estimate = 0.7213 / (1.0 + 1.079 / size) * size * size / sum;
    let zeros = state[1..].iter().filter(|&&rank| rank == 0).count();
    let small = estimate <= 2.5 * size && zeros > 0;
    let estimate = if small {
        size * (size / zeros as f64).ln()
    } else {
        estimate
    };
    estimate.round() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_are_counted_exactly_and_many_within_a_few_percent() {
        let mut state = Value::Bytes([].into());
        let mut other = state.clone();
        for i in 0..100_000 {
            add(&mut state, &Value::Integer(i % 50_000));
            add(&mut other, &Value::Integer(i + 25_000));
            if i == 200 {
                assert_eq!(estimate(&state), 201);
            }
        }
        let close =
            |found: i64, real: f64| assert!((found as f64 / real - 1.0).abs() < 0.06, "{found} of {real}");
        close(estimate(&state), 50_000.0);
        close(estimate(&merge(&state, &other)), 125_000.0);
    }
}
