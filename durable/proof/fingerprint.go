package proof

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"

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

// A HistoryHasher makes a [HistoryFingerprint] of a history that you read in pages. It
// keeps no records, so it needs the same memory for every history. It is not safe for
// concurrent use.
type HistoryHasher struct {
	owner    string
	position uint64
	source   encoding
}

// NewHistoryHasher returns a hasher at position 0. If the owner id is malformed, the
// error is a [*countersign.MalformedError] or a [*countersign.LimitError].
func NewHistoryHasher(owner string) (*HistoryHasher, error) {
	if err := durable.CheckOwner(owner); err != nil {
		return nil, err
	}
	return &HistoryHasher{owner: owner, source: newEncoding(historySourceTag)}, nil
}

// Add adds the next records, in position order and without a gap. If a record is at the
// wrong position, or no store accepts it, the error is a [*durable.CorruptImageError]. The
// records before it have been added then.
func (h *HistoryHasher) Add(records ...durable.Record) error {
	if h == nil {
		return errNoHasher
	}
	// The zero HistoryHasher has no hash. It has no owner either, so Fingerprint
	// returns an error for it.
	if h.source.hash == nil {
		h.source = newEncoding(historySourceTag)
	}
	for _, r := range records {
		if r.Position != h.position+1 {
			return h.corrupt(durable.HistoryNotContiguous, "the record at position %d follows position %d", r.Position, h.position)
		}
		if err := r.Payload.Check("payload"); err != nil {
			return h.corrupt(durable.CorruptPayload, "event at position %d: %v", r.Position, err)
		}
		h.source.record(r)
		h.position = r.Position
	}
	return nil
}

// Position returns the position of the last record, or 0 if there is none.
func (h *HistoryHasher) Position() uint64 {
	if h == nil {
		return 0
	}
	return h.position
}

var errNoHasher = &countersign.MalformedError{Field: "hasher", Reason: "is nil"}

// Fingerprint returns the fingerprint of the records so far and of a projection of
// them. You can add more records afterwards. If the projection is malformed, the error
// is a [*countersign.MalformedError] or a [*countersign.LimitError].
func (h *HistoryHasher) Fingerprint(projection durable.Payload) (HistoryFingerprint, error) {
	if h == nil {
		return HistoryFingerprint{}, errNoHasher
	}
	if err := durable.CheckOwner(h.owner); err != nil {
		return HistoryFingerprint{}, err
	}
	f, err := newFingerprint(h.owner, durable.CompleteHistory, h.position, h.source.digest(), projection)
	return HistoryFingerprint{fingerprint: f}, err
}

func (h *HistoryHasher) corrupt(reason durable.CorruptReason, format string, args ...any) error {
	return &durable.CorruptImageError{Owner: h.owner, Reason: reason, Detail: fmt.Sprintf(format, args...)}
}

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

// The domain tags. Each kind of digest hashes its own tag first, so that no two kinds of
// input share an encoding.
const (
	historySourceTag  = "countersign/durable-owner/v1/history-source"
	snapshotSourceTag = "countersign/durable-owner/v1/snapshot-source"
	latestSourceTag   = "countersign/durable-owner/v1/latest-source"
	projectionTag     = "countersign/durable-owner/v1/projection"
	fingerprintTag    = "countersign/durable-owner/v1/fingerprint"
)

// An encoding hashes a domain tag and then fields. Each field has its length in front,
// so that different fields never give the same bytes. A length has 32 bits. That is
// enough, because callers check the fields against the limits of the contract.
type encoding struct{ hash hash.Hash }

func newEncoding(tag string) encoding {
	e := encoding{sha256.New()}
	e.bytes([]byte(tag))
	return e
}

func (e encoding) bytes(b []byte) {
	var length [4]byte
	binary.BigEndian.PutUint32(length[:], uint32(len(b)))
	e.hash.Write(length[:])
	e.hash.Write(b)
}

func (e encoding) integer(v uint64) {
	var b [8]byte
	binary.BigEndian.PutUint64(b[:], v)
	e.bytes(b[:])
}

func (e encoding) payload(p durable.Payload) {
	e.integer(uint64(p.SchemaVersion))
	e.integer(uint64(p.CodecVersion))
	e.bytes(p.Bytes)
}

// record writes a position and its payload. This is always four fields, so a sequence
// of records needs no count.
func (e encoding) record(r durable.Record) {
	e.integer(r.Position)
	e.payload(r.Payload)
}

// digest returns the hash of the fields so far. You can write more fields afterwards.
func (e encoding) digest() (d durable.Digest) {
	e.hash.Sum(d[:0])
	return d
}
