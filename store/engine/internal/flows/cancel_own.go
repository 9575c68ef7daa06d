package flows

import (
	"sync"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// OwnCancels has what a joined transaction must know to let a Tx step cancel its own flow. The zero value is ready for use.
type OwnCancels struct {
	mu           sync.Mutex
	accepted     map[string]ownCancel // by the id of the flow's job
	irreversible string               // the job of the flow that the transaction takes past its point of no return, or empty
}

type ownCancel struct {
	flowstore.Cancellation
	frame *savepoint.Frame // of the once.In that has asked for it, or nil
}

func (o *OwnCancels) add(job string, c ownCancel) {
	o.mu.Lock()
	defer o.mu.Unlock()
	txn.Put(&o.accepted, job, c)
}

// find returns the cancellation of a flow that the transaction has accepted and not rolled back, or nil.
func (o *OwnCancels) find(job string) *flowstore.Cancellation {
	o.mu.Lock()
	defer o.mu.Unlock()
	own, found := o.accepted[job]
	if !found || own.frame.IsUndone() {
		return nil
	}
	return &own.Cancellation
}

// BeginIrreversible implements [flowstore.Store].
func (s *flowStore) BeginIrreversible(job string) {
	s.own.mu.Lock()
	defer s.own.mu.Unlock()
	s.own.irreversible = job
}

func (o *OwnCancels) isIrreversible(job string) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.irreversible == job
}
