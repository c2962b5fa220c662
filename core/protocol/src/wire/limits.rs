//! Limits on what one request may contain, enforced while it is decoded.
//!
//! The frame size alone does not bound the work of a request: an array entry of one byte takes a
//! hundred in the response, and a name that is sent once is copied or compared for each entry below
//! it. Handlers may rely on these limits and do a small amount of work per entry, string and byte
//! of text.

use super::apis::ApiKey;

/// What the rest of a request may still contain.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// Array entries at any depth.
    entries: usize,
    strings: usize,
    /// Bytes of strings. The name of a structure, which is its first string, counts again for each
    /// array entry below it.
    text: usize,
    /// False where the handler shares names between entries instead of copying them.
    repeats_names: bool,
    scope: Scope,
}

/// The names of the structures that enclose the current position.
#[derive(Clone, Copy, Debug)]
pub(super) struct Scope {
    name_bytes: usize,
    /// Whether the innermost structure has its name yet.
    is_named: bool,
}

const TOO_MANY_ENTRIES: &str = "too many array entries in one request";
const TOO_MANY_STRINGS: &str = "too many strings in one request";
const TOO_MUCH_TEXT: &str =
    "too much text in one request (a name counts once for each entry below it)";

impl Limits {
    /// For responses and stored records.
    pub(super) const NONE: Self = Self::new(usize::MAX, usize::MAX, usize::MAX);

    const fn new(entries: usize, strings: usize, text: usize) -> Self {
        Self {
            entries,
            strings,
            text,
            repeats_names: true,
            scope: Scope { name_bytes: 0, is_named: false },
        }
    }

    /// The limits for the body of a request.
    pub(super) fn of(api: ApiKey) -> Self {
        use ApiKey as K;
        // These list listeners, features, directories, protocols or filters, never topics,
        // partitions or groups.
        let has_short_lists = matches!(
            api,
            K::JoinGroup
                | K::ListGroups
                | K::ListTransactions
                | K::ListConfigResources
                | K::UpdateFeatures
                | K::Vote
                | K::BeginQuorumEpoch
                | K::EndQuorumEpoch
                | K::DescribeQuorum
                | K::FetchSnapshot
                | K::BrokerRegistration
                | K::BrokerHeartbeat
                | K::ControllerRegistration
                | K::AddRaftVoter
                | K::UpdateRaftVoter
        );
        // Nodes split their own requests to fit.
        if has_short_lists || api.is_own() {
            return Self::new(1_000, 2_000, 256 << 10);
        }
        // Transactions and security. An entry may become a write, so there are fewer.
        let has_costly_entries = matches!(
            api,
            K::SaslHandshake
                | K::AddPartitionsToTxn
                | K::AddOffsetsToTxn
                | K::EndTxn
                | K::WriteTxnMarkers
                | K::TxnOffsetCommit
                | K::DescribeAcls
                | K::CreateAcls
                | K::DeleteAcls
                | K::SaslAuthenticate
                | K::DescribeClientQuotas
                | K::AlterClientQuotas
                | K::DescribeUserScramCredentials
                | K::AlterUserScramCredentials
                | K::DescribeProducers
                | K::DescribeTransactions
        );
        if has_costly_entries {
            return Self::new(50_000, 20_000, 16 << 20);
        }
        Self {
            repeats_names: !matches!(api, K::Fetch | K::WriteShareGroupState),
            ..Self::new(200_000, 50_000, 16 << 20)
        }
    }

    /// Counts a string of `len` bytes.
    pub(super) fn string(&mut self, len: usize) -> Result<(), &'static str> {
        self.strings = self.strings.checked_sub(1).ok_or(TOO_MANY_STRINGS)?;
        self.text = self.text.checked_sub(len).ok_or(TOO_MUCH_TEXT)?;
        if !self.scope.is_named && self.repeats_names {
            self.scope = Scope { name_bytes: self.scope.name_bytes + len, is_named: true };
        }
        Ok(())
    }

    /// Counts an array of `count` entries. Returns the scope to pass to [`Self::begin_entry`] and
    /// [`Self::end_array`].
    pub(super) fn begin_array(&mut self, count: usize) -> Result<Scope, &'static str> {
        self.entries = self.entries.checked_sub(count).ok_or(TOO_MANY_ENTRIES)?;
        self.text = self
            .text
            .checked_sub(count.saturating_mul(self.scope.name_bytes))
            .ok_or(TOO_MUCH_TEXT)?;
        Ok(self.scope)
    }

    pub(super) fn begin_entry(&mut self, array: Scope) {
        self.scope = Scope { is_named: false, ..array };
    }

    pub(super) fn end_array(&mut self, array: Scope) {
        self.scope = array;
    }
}
