package flows

import (
	"sync"

	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// OwnCancels has what a joined transaction must know to let a Tx step cancel its own flow. The zero value is ready for use.
type OwnCancels struct {
	mu       sync.Mutex
	accepted map[string]flowstore.Cancellation // by the id of the flow's job
}

func (o *OwnCancels) add(job string, c flowstore.Cancellation) {
	o.mu.Lock()
	defer o.mu.Unlock()
	txn.Put(&o.accepted, job, c)
}

// find returns the cancellation of a flow that the transaction has accepted, or nil.
func (o *OwnCancels) find(job string) *flowstore.Cancellation {
	o.mu.Lock()
	defer o.mu.Unlock()
	own, found := o.accepted[job]
	if !found {
		return nil
	}
	return &own
}
