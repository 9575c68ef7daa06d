package durable

import (
	"container/list"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"iter"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/untyped"
)

// State returns the current state of an owner, and its position. Use it to show an owner. Don't decide on a command with it: the
// read takes no lock and checks no fence, so the owner can change at any time. Decide gets the state that counts.
//
// The state is computed for this call, and belongs to you. That applies the owner's events, or with [HostOptions].Checkpoints those
// after its checkpoint. State writes nothing. On a transaction, it sees what that transaction has committed to the owner.
//
// An owner that does not exist or was erased is an [*UnknownOwnerError], also with [HostOptions].Create. A closed one can be read.
// The other errors are those of the rules 1, 4 and 5 of [Host.Handle]. With an error, the state is the zero value.
// A context without a tenant reads the owners of all tenants.
func (h *Host[State, Command, Event]) State(ctx context.Context, owner string) (state State, position uint64, err error) {
	position, err = h.untyped().readState(ctx, owner, &state)
	return state, position, err
}

// readState sets the state that into points to, unless it returns an error.
func (h *untypedHost) readState(ctx context.Context, owner string, into any) (position uint64, err error) {
	if err := h.ready(ctx); err != nil {
		return 0, err
	}
	if err := h.machine.checkOwner(owner); err != nil {
		return 0, err
	}
	tenant := h.machine.tenantOf(ctx)
	img, err := loadUnerased(ctx, h.store, tenant, owner, Parts{State: true})
	if err != nil {
		return 0, err
	}
	if img.Mode != h.machine.mode {
		return 0, &StateModeMismatchError{Owner: owner, Mode: img.Mode}
	}
	known, err := h.stateAt(ctx, Grant{Owner: owner}, nil, img, stateRequest{})
	if is[*CorruptImageError](err) { // a history also ends early if the owner is erased between two pages
		if _, loadErr := loadUnerased(ctx, h.store, tenant, owner, Parts{}); loadErr != nil {
			return 0, loadErr
		}
	}
	if err != nil {
		return 0, err
	}
	untyped.Copy(into, known.state)
	return known.position, nil
}

// History returns an owner's records after a position, in their order. With 0, that is the whole history. [Machine.Decode] gives you
// the event of a record. The store can be a transaction.
//
// It reads one page at a time, and ends at the position that the owner had when your loop began. An error ends it too. An owner that
// does not exist or was erased is an [*UnknownOwnerError]. One in [Snapshot] mode has no history: that is a [*StateModeMismatchError].
//
// If ctx has a tenant, another tenant's owner is an [*OtherTenantError]. History does not know the machine, so that
// also holds after the machine has lost [Machine].PerTenant. A context without a tenant reads all owners.
func History(ctx context.Context, s Store, owner string, after uint64) iter.Seq2[Record, error] {
	return historyFor(ctx, s, callerTenant(ctx), owner, after)
}

// historyFor is [History] for a tenant as in [LoadOwner].
func historyFor(
	ctx context.Context, s Store, tenant countersign.Namespace, owner string, after uint64,
) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		if err := yieldHistory(ctx, s, tenant, owner, after, yield); err != nil {
			yield(Record{}, err)
		}
	}
}

// yieldHistory loads the head with each page. ReadHistory would answer with an empty page for an owner that has been erased.
func yieldHistory(
	ctx context.Context, s Store, tenant countersign.Namespace, owner string, after uint64,
	yield func(Record, error) bool,
) error {
	switch {
	case s == nil:
		return &countersign.MalformedError{Field: "store", Reason: "is nil"}
	case ctx == nil:
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	end := uint64(countersign.MaxInteger)
	for {
		img, err := loadUnerased(ctx, s, tenant, owner, Parts{State: true, StateAfter: after, HistoryLimit: foldPage})
		if err != nil {
			return err
		}
		if img.Mode != EventHistory {
			return &StateModeMismatchError{Owner: owner, Mode: img.Mode}
		}
		end = min(end, img.Position)
		if after >= end {
			return nil
		}
		if len(img.History) == 0 {
			return img.corrupt(HistoryNotContiguous, "no record after %d, the owner is at position %d", after, img.Position)
		}
		for _, r := range img.History {
			if r.Position != after+1 {
				return img.corrupt(HistoryNotContiguous, "a record at position %d instead of %d", r.Position, after+1)
			}
			after = r.Position
			if !yield(r, nil) || after == end {
				return nil
			}
		}
	}
}

// loadUnerased loads parts of an owner that still has its data.
func loadUnerased(ctx context.Context, s Store, tenant countersign.Namespace, owner string, parts Parts) (Image, error) {
	img, err := s.LoadOwner(ctx, LoadOwner{Owner: owner, Parts: &parts, Tenant: tenant})
	if err == nil && img.Erased {
		return Image{}, &erasedError{owner}
	}
	return img, err
}

// An erasedError is an [*UnknownOwnerError] without the advice to create the owner.
type erasedError struct{ owner string }

func (e *erasedError) Error() string { return fmt.Sprintf("durable: owner %q was erased", e.owner) }

func (e *erasedError) Unwrap() error { return &UnknownOwnerError{Owner: e.owner} }

// foldPage is the greatest number of records of a page. A page is limited in bytes, too.
const foldPage = 500

// fold applies events to the cached state until it is at the image's position. It takes
// the records of the image first and then reads further pages. They fit together,
// because a history is append-only: its records up to the image's position are the same
// in every read.
//
// If there is an error, it returns the state with the events that were applied before.
func (h *untypedHost) fold(ctx context.Context, known *cachedState, img Image) (*cachedState, error) {
	if img.Mode == Snapshot {
		return h.foldSnapshot(known, img)
	}
	for page := img.History; ; {
		if err := h.foldRecords(known, img, page); err != nil || known.position == img.Position {
			return known, err
		}
		left := min(img.Position-known.position, foldPage)
		var err error
		page, err = h.store.ReadHistory(ctx, ReadHistory{Owner: img.Owner, After: known.position, Limit: int(left)})
		if err != nil {
			return known, err
		}
		if len(page) == 0 {
			return known, img.corrupt(HistoryNotContiguous, "no record after %d, the owner is at position %d", known.position, img.Position)
		}
	}
}

// foldRecords applies the records of a page. It checks all positions and versions before
// it decodes the first record.
func (h *untypedHost) foldRecords(known *cachedState, img Image, page []Record) error {
	if uint64(len(page)) > img.Position-known.position {
		return img.corrupt(HistoryNotContiguous, "%d records after %d, the owner is at position %d", len(page), known.position, img.Position)
	}
	for i, r := range page {
		if expected := known.position + 1 + uint64(i); r.Position != expected {
			return img.corrupt(HistoryNotContiguous, "a record at position %d instead of %d", r.Position, expected)
		}
		if err := h.decoders.checkVersion(img.Owner, "event", r); err != nil {
			return err
		}
	}
	for _, r := range page {
		event, err := h.decoders.decode(img.Owner, r)
		if err != nil {
			return err
		}
		h.machine.apply(known.state, event)
		known.position = r.Position
		known.last, known.size = r, known.size+len(r.Payload.Bytes)
	}
	return nil
}

// foldSnapshot returns the state of the image's snapshot.
func (h *untypedHost) foldSnapshot(known *cachedState, img Image) (*cachedState, error) {
	if img.Position == 0 {
		return known, nil
	}
	if img.Snapshot == nil {
		return known, img.corrupt(SnapshotPosition, "no snapshot, the owner is at position %d", img.Position)
	}
	if img.Snapshot.Position != img.Position {
		return known, img.corrupt(SnapshotPosition, "the snapshot stands at %d, the owner at %d", img.Snapshot.Position, img.Position)
	}
	if err := h.decoders.checkVersion(img.Owner, "snapshot", *img.Snapshot); err != nil {
		return known, err
	}
	snapshot, err := h.decoders.decode(img.Owner, *img.Snapshot)
	if err != nil {
		return known, err
	}
	state := h.machine.initial()
	h.machine.apply(state, snapshot)
	return &cachedState{auth: known.auth, position: img.Position, state: state}, nil
}

// decode returns a pointer to the event of a record, whose versions must be supported. With an error, it points to what was decoded.
func (d decoders) decode(owner string, r Record) (any, error) {
	event, err := d[r.Payload.Version()](r.Payload.Bytes)
	if err != nil {
		return event, &DecodeError{Owner: owner, Position: r.Position, Err: err}
	}
	return event, nil
}

// checkVersion returns an [*UnsupportedVersionError] if the machine does not support
// the record's versions.
func (d decoders) checkVersion(owner, what string, r Record) error {
	if d[r.Payload.Version()] != nil {
		return nil
	}
	return &UnsupportedVersionError{
		Owner:    owner,
		What:     fmt.Sprintf("%s at position %d", what, r.Position),
		Version:  r.Payload.Version(),
		Position: r.Position,
	}
}

// cachedState is an owner's state after all records up to a position. auth is the grant
// under which it was read.
type cachedState struct {
	auth     Grant
	position uint64
	state    any               // a pointer to it
	last     Record            // the record at the position, until it is put into the cache
	sum      [sha256.Size]byte // of the last record
	size     int               // of all records, or of a checkpoint and the records after it, in bytes

	mayBeChanged bool // by Decide, so the state must not be used again: see [untypedHost.decideOn]

	// For hosts with checkpoints: see [untypedHost.stateAt].
	checkpointDue uint64           // the position from which the next checkpoint is due
	refoldedAt    uint64           // the owner's position when its whole history was applied last
	isUnfinished  bool             // an error has ended the fold for a checkpoint, so Decide has not seen the state
	unsaved       *StateCheckpoint // set only during a call of Handle
}

// before returns the position before that of the state's last record.
func (f *cachedState) before() uint64 {
	if f == nil || f.position == 0 {
		return 0
	}
	return f.position - 1
}

// continues reports whether the image's history begins with the record that the state ends with,
// and takes it away. If not, a backup was restored, and others have written since.
func (f *cachedState) continues(img *Image) bool {
	if f.position == 0 {
		return true
	}
	if len(img.History) == 0 || img.History[0].Position != f.position || sumOf(img.History[0]) != f.lastSum() {
		return false
	}
	f.last, img.History = img.History[0], img.History[1:]
	return true
}

// lastSum returns the sum of the record at the state's position.
func (f *cachedState) lastSum() [sha256.Size]byte {
	if f.last.Position > 0 {
		return sumOf(f.last)
	}
	return f.sum
}

func sumOf(r Record) (sum [sha256.Size]byte) {
	var head [16]byte
	binary.BigEndian.PutUint64(head[:], r.Position)
	binary.BigEndian.PutUint32(head[8:], r.Payload.SchemaVersion)
	binary.BigEndian.PutUint32(head[12:], r.Payload.CodecVersion)
	h := sha256.New()
	h.Write(head[:])
	h.Write(r.Payload.Bytes)
	h.Sum(sum[:0])
	return sum
}

// stateCache keeps the states of the most recently used owners, one for each. take
// removes a state from the cache until put returns it. So if the machine panics and
// leaves a state half changed, that state is never used again.
type stateCache struct {
	mu       sync.Mutex
	limit    int
	maxBytes int
	bytes    int                      // see cachedState.size
	owners   map[string]*list.Element // values are *cachedState
	recent   list.List                // the most recently used first
}

// take removes and returns the owner's state, or returns nil if there is none for this
// grant. A new grant always reads the owner again.
func (s *stateCache) take(auth Grant) *cachedState {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.owners[auth.Owner]
	if !ok || at.Value.(*cachedState).auth != auth {
		return nil
	}
	return s.remove(at)
}

// put adds the state. If the cache is full, it drops those that were used least recently.
func (s *stateCache) put(f *cachedState) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if at, ok := s.owners[f.auth.Owner]; ok {
		s.remove(at)
	}
	if f.last.Position > 0 {
		f.sum, f.last = sumOf(f.last), Record{}
	}
	put(&s.owners, f.auth.Owner, s.recent.PushFront(f))
	for s.bytes += f.size; s.recent.Len() > s.limit || s.bytes > s.maxBytes; {
		s.remove(s.recent.Back())
	}
}

// clear drops all states.
func (s *stateCache) clear() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.recent.Len() > 0 {
		s.remove(s.recent.Back())
	}
}

func (s *stateCache) remove(at *list.Element) *cachedState {
	f := s.recent.Remove(at).(*cachedState)
	delete(s.owners, f.auth.Owner)
	s.bytes -= f.size
	return f
}

// put sets a value in a map that may be nil.
func put[V any](m *map[string]V, id string, v V) {
	if *m == nil {
		*m = make(map[string]V)
	}
	(*m)[id] = v
}
