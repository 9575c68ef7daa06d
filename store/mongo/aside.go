package mongo

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/turns"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
)

// Most requests read the same few common rows aside: see reach.go. All of those are on one shard. So callers that want the same
// rows share a read, and that shard's load grows with the number of processes, not with that of requests.
//
// A caller never takes the result of a read that had begun before it came.
type sharedReads struct {
	turns turns.Turns

	mu   sync.Mutex
	next map[string]*sharedRead // those that have not begun, by what they read
}

// A sharedRead is used only by the caller whose turn it is.
type sharedRead struct {
	found []driver.Rows // nil until a read has succeeded
}

// sharingPatience is how long a caller waits for the read before its own. That one may hang on a server that has been replaced.
const sharingPatience = time.Second

// readAside carries out reads in a new snapshot, outside of any transaction. It does not repeat them.
func (s *Store) readAside(ctx context.Context, reads []*driver.Read) error {
	if len(reads) == 0 {
		return nil
	}
	name := describeReads(reads)
	shared := s.shared.join(name)
	unlock, err := s.shared.turns.Lock(ctx, name, sharingPatience)
	s.shared.close(name, shared)
	if err != nil && ctx.Err() != nil {
		return store.CheckContext(ctx)
	}
	if err != nil {
		return s.readSnapshot(ctx, reads)
	}
	defer unlock()
	if shared.found != nil {
		for i, r := range reads {
			r.Found = cloneRows(shared.found[i])
		}
		return nil
	}
	if err := s.readSnapshot(ctx, reads); err != nil {
		return err
	}
	for _, r := range reads {
		shared.found = append(shared.found, cloneRows(r.Found))
	}
	return nil
}

// join returns the next read with a name.
func (s *sharedReads) join(name string) *sharedRead {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next = map[string]*sharedRead{}
	}
	if s.next[name] == nil {
		s.next[name] = &sharedRead{}
	}
	return s.next[name]
}

// close lets no more callers join a read.
func (s *sharedReads) close(name string, shared *sharedRead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next[name] == shared {
		delete(s.next, name)
	}
}

// describeReads returns a text that is equal only for reads that find the same rows.
func describeReads(reads []*driver.Read) string {
	var text strings.Builder
	for _, r := range reads {
		fmt.Fprintf(&text, "%p %d %#v\n", r.Query, r.Limit, r.LookUps.Values)
	}
	return text.String()
}

func cloneRows(rows driver.Rows) driver.Rows {
	rows.Values = slices.Clone(rows.Values)
	for i, value := range rows.Values {
		if b, ok := value.([]byte); ok {
			rows.Values[i] = bytes.Clone(b)
		}
	}
	return rows
}
