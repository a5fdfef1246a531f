//! Joins responses whose parts come from several coordinator partitions, such as a DescribeGroups response for many
//! groups.

use std::collections::BTreeMap;

use crate::RequestId;

/// Responses that still lack parts, by request id. `R` is a response without its parts, together with its recipient.
#[derive(Debug)]
pub(super) struct PartialResponses<R, P>(BTreeMap<RequestId, PartialResponse<R, P>>);

#[derive(Debug)]
struct PartialResponse<R, P> {
    response: R,
    parts: Vec<Option<P>>,
    missing: usize,
}

impl<R, P: Clone> PartialResponses<R, P> {
    pub(crate) fn new() -> PartialResponses<R, P> {
        PartialResponses(BTreeMap::new())
    }

    /// Registers a response that waits for `missing` parts. If `missing` is 0, returns the response at once.
    pub(crate) fn begin(&mut self, id: RequestId, response: R, missing: usize) -> Option<R> {
        if missing == 0 {
            return Some(response);
        }
        let parts = vec![None; missing];
        self.0.insert(
            id,
            PartialResponse {
                response,
                parts,
                missing,
            },
        );
        None
    }

    /// A response that still waits for parts.
    pub(crate) fn waiting(&mut self, id: RequestId) -> Option<&mut R> {
        self.0.get_mut(&id).map(|gather| &mut gather.response)
    }

    /// Adds a part. After the last one, returns the response and all parts, in the order of the request.
    pub(crate) fn add_part(
        &mut self,
        id: RequestId,
        slot: usize,
        part: P,
    ) -> Option<(R, impl Iterator<Item = P> + use<R, P>)> {
        let gather = self
            .0
            .get_mut(&id)
            .expect("a part belongs to a response that is gathered");
        assert!(
            gather.parts[slot].replace(part).is_none(),
            "each coordinator partition responds once"
        );
        gather.missing -= 1;
        if gather.missing > 0 {
            return None;
        }
        let PartialResponse { response, parts, .. } = self.0.remove(&id)?;
        Some((response, parts.into_iter().flatten()))
    }
}
