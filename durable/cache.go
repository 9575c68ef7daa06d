package durable

import (
	"container/list"
	"crypto/sha256"
	"encoding/binary"
	"sync"
)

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
