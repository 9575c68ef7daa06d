package proof

import (
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/valid"
)

// fingerprint is the common part of the three fingerprint types.
type fingerprint struct {
	owner        string
	completeness durable.Completeness
	frontier     uint64
	version      durable.Version
	source       durable.Digest
	projection   durable.Digest
}

// Owner returns the owner's id.
func (f fingerprint) Owner() string { return f.owner }

// Completeness returns what the fingerprint proves.
func (f fingerprint) Completeness() durable.Completeness { return f.completeness }

// Frontier returns the last position that the fingerprint covers.
func (f fingerprint) Frontier() uint64 { return f.frontier }

// Version returns the versions of the projection's payload.
func (f fingerprint) Version() durable.Version { return f.version }

// SourceDigest returns the digest of the data that the projection was made from. It
// doesn't include the owner's id: two owners with equal data have equal source digests.
func (f fingerprint) SourceDigest() durable.Digest { return f.source }

// ProjectionDigest returns the digest of the projection's bytes and versions. Equal
// projections have equal digests, even if they were made from different data.
func (f fingerprint) ProjectionDigest() durable.Digest { return f.projection }

// Digest returns the digest of the whole fingerprint: owner, completeness, frontier,
// versions, source and projection. For the zero value, which proves nothing, it returns
// the zero Digest.
func (f fingerprint) Digest() durable.Digest {
	if !f.Valid() {
		return durable.Digest{}
	}
	e := newEncoding(fingerprintTag)
	e.bytes([]byte(f.owner))
	e.bytes([]byte(f.completeness))
	e.integer(f.frontier)
	e.integer(uint64(f.version.Schema))
	e.integer(uint64(f.version.Codec))
	e.bytes(f.source[:])
	e.bytes(f.projection[:])
	return e.digest()
}

// Valid reports whether the fingerprint was made by its constructor. The zero value was
// not, and proves nothing.
func (f fingerprint) Valid() bool { return f.owner != "" }

// The marks give the three types different fields. Without them, Go would allow a
// conversion from one type to another.
type (
	historyMark  struct{}
	snapshotMark struct{}
	latestMark   struct{}
)

// A HistoryFingerprint proves a complete history and a projection of it. Only
// [FingerprintHistory] and [HistoryHasher] make one. So if a function takes a
// HistoryFingerprint, the compiler refuses fingerprints of a snapshot or of a latest
// state. The zero value proves nothing.
type HistoryFingerprint struct {
	_ historyMark
	fingerprint
}

// A SnapshotFingerprint proves the state of a [durable.Snapshot] owner. It is made by
// [FingerprintSnapshot]. The zero value proves nothing.
type SnapshotFingerprint struct {
	_ snapshotMark
	fingerprint
}

// A LatestFingerprint proves the latest state only: states before it may be missing. It
// is made by [FingerprintLatest]. The zero value proves nothing.
type LatestFingerprint struct {
	_ latestMark
	fingerprint
}

// FingerprintHistory returns the fingerprint of a complete history and of a projection
// of it. The history has the records at the positions 1 to n, in this order. The
// frontier is n, or 0 for an empty history. The fingerprint proves that no record up to
// the frontier is missing. It doesn't prove that the owner has no later records.
//
// If the history has a gap or a repetition, or a record that no store accepts, the
// error is a [*durable.CorruptImageError]. If the owner id or the projection is malformed, it
// is a [*countersign.MalformedError] or a [*countersign.LimitError]. To read a long
// history in pages, use a [HistoryHasher].
func FingerprintHistory(owner string, history []durable.Record, projection durable.Payload) (HistoryFingerprint, error) {
	h, err := NewHistoryHasher(owner)
	if err != nil {
		return HistoryFingerprint{}, err
	}
	if err := h.Add(history...); err != nil {
		return HistoryFingerprint{}, err
	}
	return h.Fingerprint(projection)
}

// FingerprintSnapshot returns the fingerprint of a [durable.Snapshot] owner's state and of a
// projection of it. The frontier is the snapshot's position.
//
// If the snapshot is at position 0, or no store accepts it, the error is a
// [*durable.CorruptImageError]. If the owner id or the projection is malformed, it is a
// [*countersign.MalformedError] or a [*countersign.LimitError].
func FingerprintSnapshot(owner string, snapshot durable.Record, projection durable.Payload) (SnapshotFingerprint, error) {
	if err := durable.CheckOwner(owner); err != nil {
		return SnapshotFingerprint{}, err
	}
	if snapshot.Position == 0 || snapshot.Position > countersign.MaxInteger {
		return SnapshotFingerprint{}, &durable.CorruptImageError{Owner: owner, Reason: durable.SnapshotPosition,
			Detail: fmt.Sprintf("the snapshot stands at %d", snapshot.Position)}
	}
	if err := snapshot.Payload.Check("payload"); err != nil {
		return SnapshotFingerprint{}, &durable.CorruptImageError{Owner: owner, Reason: durable.CorruptPayload, Detail: fmt.Sprintf("snapshot: %v", err)}
	}
	source := newEncoding(snapshotSourceTag)
	source.record(snapshot)
	f, err := newFingerprint(owner, durable.SnapshotState, snapshot.Position, source.digest(), projection)
	return SnapshotFingerprint{fingerprint: f}, err
}

// FingerprintLatest returns the fingerprint of a latest state at the given position.
// Earlier states are not part of it. The latest state is both the source and the
// projection. The source digest doesn't include the position: equal states at two
// positions have equal source digests. [LatestFingerprint.Digest] includes it. For a
// [durable.LatestValue], pass its owner, position and payload.
//
// If an argument is malformed, the error is a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func FingerprintLatest(owner string, position uint64, latest durable.Payload) (LatestFingerprint, error) {
	if err := durable.CheckOwner(owner); err != nil {
		return LatestFingerprint{}, err
	}
	if err := valid.Integer("position", position); err != nil {
		return LatestFingerprint{}, err
	}
	if err := latest.Check("latest state"); err != nil {
		return LatestFingerprint{}, err
	}
	source := newEncoding(latestSourceTag)
	source.payload(latest)
	f, err := newFingerprint(owner, durable.LatestStateOnly, position, source.digest(), latest)
	return LatestFingerprint{fingerprint: f}, err
}

func newFingerprint(owner string, c durable.Completeness, frontier uint64, source durable.Digest, projection durable.Payload) (fingerprint, error) {
	if err := projection.Check("projection"); err != nil {
		return fingerprint{}, err
	}
	e := newEncoding(projectionTag)
	e.payload(projection)
	return fingerprint{
		owner: owner, completeness: c, frontier: frontier, version: projection.Version(),
		source: source, projection: e.digest(),
	}, nil
}
