package schedules

import (
	"bytes"
	"hash/maphash"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// maxOwnSchedules bounds the memory of a program that keeps setting new schedules.
const maxOwnSchedules = 100_000

// ownSchedules are the schedules that a store handle has set. They tell a deployment, which replaces a schedule of earlier code,
// from two calls of one program that use the same id by mistake. The zero value is empty.
//
// A schedule is added inside its transaction, so that concurrent calls see each other, and stays if that is rolled back. So an
// entry counts only together with a stored schedule that matches it.
type ownSchedules struct {
	mu       sync.Mutex
	payloads map[ownSchedule]uint64 // the hash of the last one
}

type ownSchedule struct {
	scope       countersign.Scope
	id, trigger string
}

var payloadSeed = maphash.MakeSeed()

func (o *ownSchedules) add(scope countersign.Scope, s occurrence.Schedule) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.payloads) >= maxOwnSchedules {
		clear(o.payloads)
	}
	txn.Put(&o.payloads, ownSchedule{scope, s.ID, s.Trigger}, maphash.Bytes(payloadSeed, s.Payload))
}

func (o *ownSchedules) find(scope countersign.Scope, s occurrence.Schedule) (payload uint64, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	payload, ok = o.payloads[ownSchedule{scope, s.ID, s.Trigger}]
	return payload, ok
}

// has reports whether the handle has set a schedule with the id and the trigger of a stored one.
func (o *ownSchedules) has(scope countersign.Scope, stored occurrence.Schedule) bool {
	_, ok := o.find(scope, stored)
	return ok
}

// isReplacedBy reports whether a stored schedule has the payload that the handle has set last, and the next one has another.
func (o *ownSchedules) isReplacedBy(scope countersign.Scope, stored, next occurrence.Schedule) bool {
	payload, ok := o.find(scope, stored)
	return ok && payload == maphash.Bytes(payloadSeed, stored.Payload) && !bytes.Equal(stored.Payload, next.Payload)
}
