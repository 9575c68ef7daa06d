package proof

import (
	"fmt"

	"github.com/countersign/countersign"
)

// SameHistory reports whether both fingerprints prove the same complete history: the
// same records, with the same versions, at the same positions. The owners and the
// projections may differ. For a zero value it returns false.
func SameHistory(a, b HistoryFingerprint) bool {
	return a.Valid() && b.Valid() && a.source == b.source
}

// CertifyReplay compares the fingerprint of a replay with the recorded one. It returns
// nil only if everything is equal: owner, frontier, source, versions and projection.
// Otherwise the error is a [*ReplayMismatchError]. For a zero value it is a
// [*countersign.MalformedError].
func CertifyReplay(recorded, replayed HistoryFingerprint) error {
	if !recorded.Valid() || !replayed.Valid() {
		return &countersign.MalformedError{Field: "history fingerprint", Reason: "is the zero value, which is no evidence"}
	}
	differs := func(what, want, got string) error {
		return &ReplayMismatchError{Owner: recorded.owner, What: what, Recorded: want, Replayed: got}
	}
	switch a, b := recorded.fingerprint, replayed.fingerprint; {
	case a.owner != b.owner:
		return differs("owner", a.owner, b.owner)
	case a.frontier != b.frontier:
		return differs("frontier", fmt.Sprint(a.frontier), fmt.Sprint(b.frontier))
	case a.source != b.source:
		return differs("source digest", a.source.String(), b.source.String())
	case a.version != b.version:
		return differs("projection version", fmt.Sprint(a.version), fmt.Sprint(b.version))
	case a.projection != b.projection:
		return differs("projection digest", a.projection.String(), b.projection.String())
	}
	return nil
}

// ReplayMismatchError names the first difference between a replay and the recorded fingerprint. Either the history or your code has
// changed. The error matches [countersign.ErrRefused].
type ReplayMismatchError struct {
	Owner    string // of the recorded fingerprint
	What     string // as in "source digest"
	Recorded string
	Replayed string
}

func (e *ReplayMismatchError) Error() string {
	return fmt.Sprintf("proof: owner %q: the replay's %s is %s, recorded is %s", e.Owner, e.What, e.Replayed, e.Recorded)
}

// Is reports whether target is the error's kind.
func (e *ReplayMismatchError) Is(target error) bool { return target == countersign.ErrRefused }
