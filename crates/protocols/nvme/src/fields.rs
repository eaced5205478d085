//! Little-endian fields and text in NVMe's fixed-size structures. Offsets are constants within a checked length.

/// Reads fields.
pub trait Fields {
    /// Two bytes.
    fn u16_at(&self, offset: usize) -> u16;
    /// Four bytes.
    fn u32_at(&self, offset: usize) -> u32;
    /// Eight bytes.
    fn u64_at(&self, offset: usize) -> u64;
    /// A name of up to 223 bytes that ends with a zero byte.
    fn name_at(&self, offset: usize) -> Option<&str>;
}

/// Writes fields.
pub(crate) trait Put {
    fn put(&mut self, offset: usize, bytes: impl AsRef<[u8]>);
    /// Text that is padded with spaces.
    fn put_text(&mut self, offset: usize, length: usize, text: &str);
}

impl Fields for [u8] {
    fn u16_at(&self, offset: usize) -> u16 {
        u16::from_le_bytes([self[offset], self[offset + 1]])
    }

    fn u32_at(&self, offset: usize) -> u32 {
        u32::from(self.u16_at(offset)) | u32::from(self.u16_at(offset + 2)) << 16
    }

    fn u64_at(&self, offset: usize) -> u64 {
        u64::from(self.u32_at(offset)) | u64::from(self.u32_at(offset + 4)) << 32
    }

    fn name_at(&self, offset: usize) -> Option<&str> {
        let length = self[offset..offset + 224].iter().position(|byte| *byte == 0)?;
        std::str::from_utf8(&self[offset..offset + length]).ok()
    }
}

impl Put for [u8] {
    fn put(&mut self, offset: usize, bytes: impl AsRef<[u8]>) {
        self[offset..][..bytes.as_ref().len()].copy_from_slice(bytes.as_ref());
    }

    fn put_text(&mut self, offset: usize, length: usize, text: &str) {
        self[offset..offset + length].fill(b' ');
        self.put(offset, &text.as_bytes()[..text.len().min(length)]);
    }
}
