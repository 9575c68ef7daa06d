package jobqueue

import (
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

const maxOpenKinds = 10_000

// IsOpen reports whether a job of a trigger can get its first lease without the lock of this row. Nothing in the row
// holds it back, its bound of the leases needs no update, and a crash would not cost the job's only attempt.
func IsOpen(row schema.QueueTriggerRow) bool {
	isFree := row.IsUnlimited() && row.RateLimit.Count == 0 && row.Paused.At.IsZero()
	return isFree && row.Leases >= occurrence.Unlimited && row.AttemptLimit != 1
}

// OpenKinds has the rows of the triggers that were open when they were read last: see [IsOpen]. They are only hints.
// It is safe for concurrent use. The zero value is empty, and so is a nil pointer, which learns nothing.
type OpenKinds struct {
	mu   sync.Mutex
	rows map[kindInQueue]schema.QueueTriggerRow
}

type kindInQueue struct {
	queue   countersign.Scope
	trigger string
}

// Update caches a kind's freshly read row if the kind is open, and otherwise forgets the kind.
func (k *OpenKinds) Update(queue countersign.Scope, row schema.QueueTriggerRow) {
	if k == nil {
		return
	}
	key := kindInQueue{queue, row.Trigger}
	k.mu.Lock()
	defer k.mu.Unlock()
	if !IsOpen(row) {
		delete(k.rows, key)
		return
	}
	if len(k.rows) >= maxOpenKinds {
		clear(k.rows)
	}
	txn.Put(&k.rows, key, row)
}

// Find returns the row of a trigger if that was open.
func (k *OpenKinds) Find(queue countersign.Scope, trigger string) (row schema.QueueTriggerRow, isOpen bool) {
	if k == nil {
		return row, false
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	row, isOpen = k.rows[kindInQueue{queue, trigger}]
	return row, isOpen
}

// Forget empties the cache. Call it after a kind's settings have changed.
func (k *OpenKinds) Forget() {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	clear(k.rows)
}
