package maintenance

import (
	"context"
	"encoding/json"
	"maps"
	"slices"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// definedQueues is how many queues one step of a [definitionSweep] checks.
const definedQueues = 256

// A definitionSweep applies the definitions that a deployment has changed to the queues that have no due job. Otherwise
// a queue would get them only with its next job, and that would undo what an operator has configured since the
// deployment.
//
// A process makes one round for each set of definitions: at once if its claims find nothing to do, and otherwise with
// pauses. A round writes only if a definition has changed. The zero value is ready for use.
type definitionSweep struct {
	pacer Pacer
	// left has the keys of the queues that the current round has not checked yet.
	left []int64
}

// sweepDefinitions applies the request's definitions to the next queues of the scope, if a step of that sweep is due.
// hasMore reports that an idle caller should run the next step at once.
func (j Jobs) sweepDefinitions(ctx context.Context, req occurrence.ClaimOccurrences, isIdle bool) (hasMore bool, err error) {
	if len(req.Definitions) == 0 || j.Handle.Joined {
		return false, nil
	}
	name, _ := json.Marshal(req.Definitions) // names and numbers can always be encoded
	s := j.Progress.definitions.of(string(name))
	pause, err := s.pacer.Run(definitions, Moment{IsIdle: isIdle}, func() (isRoundOver bool, err error) {
		if s.left == nil {
			queues := jobqueue.FindQueues(req.Scope)
			if err := j.Handle.DB.Read(ctx, &queues.Read); err != nil {
				return false, err
			}
			s.left = slices.Sorted(maps.Keys(jobqueue.ScopesByKey(queues)))
		}
		n := min(len(s.left), definedQueues)
		if err := j.redefineQueues(ctx, req, s.left[:n]); err != nil {
			return false, err
		}
		s.left = s.left[n:]
		if len(s.left) == 0 {
			s.left = nil // frees the keys
		}
		return s.left == nil, nil
	})
	return pause == 0, err
}

// redefineQueues applies the request's definitions to the kinds in these queues that have an older one. It skips locked
// kinds, which get their definition with their next job.
func (j Jobs) redefineQueues(ctx context.Context, req occurrence.ClaimOccurrences, queues []int64) error {
	if len(queues) == 0 {
		return nil
	}
	triggers := table.Find(jobqueue.QueueTriggersOf)
	for _, key := range queues {
		triggers.Add(schema.QueueTriggerRow{Queue: key})
	}
	if err := j.Handle.DB.Read(ctx, &triggers.Read); err != nil {
		return err
	}
	isCurrent := func(row schema.QueueTriggerRow) bool {
		return !jobqueue.HasDefinition(row) || !jobqueue.LacksDefinition(row, req)
	}
	for outdated := range slices.Chunk(slices.DeleteFunc(triggers.Rows(), isCurrent), definedQueues) {
		scopes, err := jobqueue.ScopesOf(ctx, j.Handle.DB, req.Scope, queues)
		if err != nil {
			return err
		}
		err = jobqueue.Change(ctx, j.Handle.DB, "configure", func(ctx context.Context, tx driver.Tx) error {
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
