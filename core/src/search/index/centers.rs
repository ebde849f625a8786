//! Gives a quantized vector field its center, once it has enough vectors. The center is replicated
//! state: it depends on the keys at that moment, and never changes afterwards.

use alloc::borrow::Cow;
use alloc::rc::Rc;
use alloc::vec::Vec;

use super::Index;
use super::contents::DocumentChange;
use super::document::{Document, FieldContent};
use crate::base::canary::{Canary, is_injected};
use crate::base::cost::Work;
use crate::keyspace::Keyspace;
use crate::keyspace::changed_keys::INDEXED_DB;
use crate::search::quantizer::Quantizer;
use crate::search::source::Source;

impl Index {
    /// Of the fields that have enough vectors but no center, returns the largest as `(vectors, number)`.
    pub(crate) fn field_without_center(&self) -> Option<(u64, usize)> {
        let contents = self.contents.borrow();
        let fields = contents.codes().iter().filter(|(_, field)| field.quantizer.is_none());
        let has_enough = |&(vectors, number): &(u64, usize)| {
            self.schema.fields[number]
                .vector()
                .is_some_and(|it| vectors >= it.training_threshold as u64)
        };
        fields.map(|(number, field)| (field.documents.len(), *number)).filter(has_enough).max()
    }

    /// Gives an empty index a result of [`Self::set_center`]. Returns `None` if it is invalid.
    pub(crate) fn restore_center(&mut self, number: usize, center: &[u8]) -> Option<()> {
        let field = self.schema.fields.get(number)?.vector().filter(|it| it.is_quantized())?;
        let quantizer = Quantizer::with_center(field.space, center)?;
        if !is_injected(Canary::RestoreRecomputesCenter) {
            self.contents.borrow_mut().set_quantizer(number, Rc::new(quantizer));
            self.center_row_bytes += self.schema.center_row_bytes(field);
        }
        Some(())
    }

    /// Averages the oldest vectors of [`Self::field_without_center`], and computes the codes of all
    /// its vectors. Their writers have paid for the memory. Returns the encoded center.
    pub(crate) fn set_center(
        &mut self,
        number: usize,
        keyspace: &Keyspace,
        work: &Work,
    ) -> Vec<u8> {
        let (field, mut contents) = (&self.schema.fields[number], self.contents.borrow_mut());
        let vector = field.vector().expect("only a vector field has a center");
        let mut ids: Vec<_> = contents.codes()[&number].documents.iter().collect();
        ids.sort_unstable_by_key(|id| contents.document(*id).order());
        let oldest = ids.iter().take(vector.training_threshold);
        let mut sample = oldest.map(|id| self.vectors(contents.document(*id), number, keyspace));
        let quantizer = Rc::new(Quantizer::train(vector.space, &mut sample));
        for id in ids {
            let old = contents.document(id);
            work.add_bytes(Quantizer::work(&vector.space) + old.charge(&self.schema).document);
            let code = &quantizer.encode(&self.vectors(old, number, keyspace));
            let content = FieldContent { code, ..old.field(number).unwrap_or_default() };
            let new = old.with_field(number, &content.encode());
            contents.set(&self.schema, new.key(), DocumentChange::Put(&new), work);
        }
        contents.set_quantizer(number, Rc::clone(&quantizer));
        self.center_row_bytes += self.schema.center_row_bytes(vector);
        quantizer.center()
    }

    /// Returns the prepared vectors of a document that has at least one.
    fn vectors<'d>(
        &self,
        document: &'d Document,
        number: usize,
        keyspace: &Keyspace,
    ) -> Cow<'d, [u8]> {
        let from_key = || {
            let (_, item) = keyspace.find_item(INDEXED_DB, document.key())?;
            Source::of(item.record.value)?.hash_vector(&self.schema.fields[number])
        };
        match document.field(number).unwrap_or_default().vectors() {
            [] => from_key().expect("the key agrees with its document").into(),
            stored => stored.into(),
        }
    }
}
