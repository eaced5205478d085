//! The files that an export writes.

use std::path::Path;
use std::process::Command;

use crate::scenarios::destroy_row_of;
use gemel_base::units::BLOCK_SIZE;
use gemel_rescue::{ExportReport, ExportRequest, Format, Outcome, RescueError, Survey, export};
use gemel_rescue_sim::image::survey;
use gemel_rescue_sim::sample::Shape;
use gemel_rescue_sim::writer::{Contents, VOLUME_BYTES, block};

#[test]
fn lost_ranges_are_listed_and_read_as_zeros_in_both_formats() {
    let sample = Shape::MapOnDisk.sample();
    let (mut images, mut contents) = (sample.images.clone(), sample.expected["v2"].clone());
    destroy_row_of(&mut images, &block(25, contents[&25]));
    let (survey, folder) = (survey(&images), tempfile::tempdir().unwrap());
    let (bytes, report) = raw(&survey, "v2");
    let ranges = &report.lost.ranges;
    contents.retain(|address, _| {
        !ranges.iter().any(|range| (range.offset..range.end()).contains(&(address * 4096)))
    });
    assert!(
        report.outcome == Outcome::Partial && !contents.contains_key(&25) && bytes == bytes_of(&contents)
    );
    assert_eq!(report.data_bytes, contents.len() as u64 * 4096);

    let (image, converted) = (folder.path().join("v2.qcow2"), folder.path().join("v2.raw"));
    let report = write(&survey, "v2", &image, Format::Qcow2, None).unwrap();
    let lines: String = ranges.iter().map(|range| format!("{} {}\n", range.offset, range.length)).collect();
    assert_eq!(std::fs::read_to_string(report.lost_file.unwrap()).unwrap(), lines);
    assert!(Command::new("qemu-img").args(["check", "-q"]).arg(&image).status().unwrap().success());
    assert!(
        Command::new("qemu-img")
            .args(["convert", "-f", "qcow2"])
            .args([&image, &converted])
            .status()
            .unwrap()
            .success()
    );
    assert!(std::fs::read(converted).unwrap() == bytes);
}

#[test]
fn a_size_must_hold_all_data_and_a_failed_export_leaves_no_file() {
    let (survey, folder) = (survey(&Shape::LogOnly.sample().images), tempfile::tempdir().unwrap());
    let file = folder.path().join("v3");
    let min_bytes = 2001 * 4096;
    for size_bytes in [0, min_bytes - 4096, min_bytes + 512, 65 << 40] {
        let refused = write(&survey, "v3", &file, Format::Raw, Some(size_bytes));
        assert!(
            matches!(refused, Err(RescueError::InvalidSize { min_bytes: min }) if min == min_bytes),
            "{refused:?}"
        );
    }
    write(&survey, "v3", &file, Format::Raw, Some(min_bytes)).unwrap();
    assert!(matches!(write(&survey, "v1", &file, Format::Raw, None), Err(RescueError::File { .. })));
    assert_eq!((file.metadata().unwrap().len(), folder.path().read_dir().unwrap().count()), (min_bytes, 1));
}

/// The bytes of a raw export, and its report.
pub fn raw(survey: &Survey, source: &str) -> (Vec<u8>, ExportReport) {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("image");
    let report = write(survey, source, &file, Format::Raw, None).unwrap();
    (std::fs::read(file).unwrap(), report)
}

/// The bytes of a volume with these contents.
pub fn bytes_of(contents: &Contents) -> Vec<u8> {
    let mut bytes = vec![0; VOLUME_BYTES as usize];
    for (address, number) in contents {
        bytes[*address as usize * BLOCK_SIZE..][..BLOCK_SIZE].copy_from_slice(&block(*address, *number));
    }
    bytes
}

fn write(
    survey: &Survey,
    source: &str,
    file: &Path,
    format: Format,
    size_bytes: Option<u64>,
) -> Result<ExportReport, RescueError> {
    export(survey, &ExportRequest { pool: None, source: &source.parse().unwrap(), file, format, size_bytes })
}
