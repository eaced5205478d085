//! Read-only access to a pool from its disks alone.

pub use gemel_rescue::{
    ByteRange, Depth, ExportReport, ExportRequest, Format, Inspection, Losses, Outcome, Piece, RescueError,
    RescueTask, Selector, Survey, View, Warning, export, inspect, run,
};
