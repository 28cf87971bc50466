//! Keeps the methods of earlier releases that live code no longer calls.

use bytes::Bytes;

use super::format_12::{read_move, text_of_move};
use crate::kind::{ActKind, ReadKind, WriteKind};
use crate::layout::{Moved, Report};
use crate::operation::CompoundAct;
use crate::{Read, Reply, Write};

#[doc(hidden)]
impl Write {
    #[deprecated = "use `kind`"]
    pub fn layout(&self) -> Option<&Bytes> {
        if let WriteKind::Layout(packed) = self.kind() { Some(packed) } else { None }
    }

    #[deprecated = "use `needs_evaluation`"]
    pub fn needs_rehearsal(&self) -> bool {
        self.needs_evaluation()
    }
}

#[doc(hidden)]
impl CompoundAct {
    #[deprecated = "use `Act::kind`"]
    pub fn is_delete_if_equal(&self) -> bool {
        matches!(self.kind(), ActKind::DeleteIfEqual(_))
    }
}

#[doc(hidden)]
impl Report {
    #[deprecated = "use `Read::kind`"]
    pub fn is_asked_by(read: &Read) -> bool {
        read.kind() == ReadKind::LayoutReport
    }
}

#[doc(hidden)]
impl Moved {
    #[deprecated = "use `Refusal::of`"]
    pub fn parse(refusal: &str) -> Option<Moved> {
        read_move(refusal)
    }

    #[deprecated = "use `Reply::kind`"]
    pub fn text_in(reply: &Reply) -> Option<&[u8]> {
        text_of_move(reply)
    }
}
