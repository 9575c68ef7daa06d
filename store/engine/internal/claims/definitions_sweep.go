package claims

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// definedQueues is how many queues one step of a [definitionSweep] looks at.
const definedQueues = 256

// A definitionSweep applies the definitions that a deployment has changed to the queues that have no due job. Otherwise a queue
// would get them only with its next job, and that would undo what an operator has configured since the deployment.
//
// A handle makes one round for each set of definitions, when its claims find nothing to do. A round writes only if a definition
// has changed. The zero value is ready for use.
type definitionSweep struct {
	mu   sync.Mutex                  // is held during a step; nobody waits for it
	left map[definitionRound][]int64 // the keys of the queues that a round has still to look at
}

type definitionRound struct {
	scope       countersign.Scope
	definitions string // in JSON
}

// sweepDefinitions carries out a step if there is one. It reports whether there are more.
func (cl *Claimer) sweepDefinitions(ctx context.Context, req occurrence.ClaimOccurrences) (hasMore bool, err error) {
	s := &cl.definitions
	if len(req.Definitions) == 0 || cl.handle.Joined || !s.mu.TryLock() {
		return false, nil
	}
	defer s.mu.Unlock()
	definitions, _ := json.Marshal(req.Definitions) // names and numbers can always be encoded
	round := definitionRound{req.Scope, string(definitions)}
	left, hasBegun := s.left[round]
	if !hasBegun {
		queues := jobqueue.FindQueues(req.Scope)
		if err := cl.handle.DB.Read(ctx, &queues.Read); err != nil {
			return false, err
		}
		left = slices.Sorted(maps.Keys(jobqueue.ScopesByKey(queues)))
		if len(s.left) >= jobqueue.MaxScopes {
			clear(s.left)
		}
	}
	n := min(len(left), definedQueues)
	if err := cl.redefineQueues(ctx, req, left[:n]); err != nil {
		return false, err
	}
	left = left[n:]
	if len(left) == 0 {
		left = nil // frees the keys
	}
	txn.Put(&s.left, round, left)
	return left != nil, nil
}

// redefineQueues applies the changed definitions in some queues. It skips locked triggers, which get them with their next job.
func (cl *Claimer) redefineQueues(ctx context.Context, req occurrence.ClaimOccurrences, queues []int64) error {
	if len(queues) == 0 {
		return nil
	}
	triggers := table.Find(jobqueue.QueueTriggersOf)
	for _, key := range queues {
		triggers.Add(schema.QueueTriggerRow{Queue: key})
	}
	if err := cl.handle.DB.Read(ctx, &triggers.Read); err != nil {
		return err
	}
	isCurrent := func(row schema.QueueTriggerRow) bool {
		return !jobqueue.HasDefinition(row) || !jobqueue.LacksDefinition(row, req)
	}
	for outdated := range slices.Chunk(slices.DeleteFunc(triggers.Rows(), isCurrent), definedQueues) {
		scopes, err := jobqueue.ScopesOf(ctx, cl.handle.DB, req.Scope, queues)
		if err != nil {
			return err
		}
		err = jobqueue.Change(ctx, cl.handle.DB, "configure", func(ctx context.Context, tx driver.Tx) error {
			locked := table.Find(jobqueue.LockTriggerIfFree, outdated...)
			if err := tx.Read(ctx, &locked.Read); err != nil {
				return err
			}
			now, err := tx.Now(ctx)
			if err != nil {
				return err
			}
			defined := table.Put(schema.QueueTriggerTable)
			for _, row := range slices.DeleteFunc(locked.Rows(), isCurrent) {
				defined.Add(jobqueue.WithDefinition(row, scopes[row.Queue], req.Definitions[row.Trigger], eventrules.Microseconds(now)))
			}
			return tx.Write(ctx, defined.Write)
		})
		if err != nil {
			return err
		}
	}
	return nil
}
