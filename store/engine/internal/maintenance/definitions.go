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

// definedQueues is how many queues one step of a [definitionSweep] checks for job kinds with outdated options.
const definedQueues = 256

// A definitionSweep is a scan that applies changed job kind options to idle queues after a deployment. Without it, a
// queue would get the new options only with its next job. That late change would overwrite what an operator has
// configured since the deployment.
//
// A process scans all queues once for each set of options that its workers have. It scans without pauses while its
// claims find no jobs. The scan writes only where options have changed. The zero value is ready for use.
type definitionSweep struct {
	pacer Pacer
	// left has the keys of the queues that the current pass has not yet checked for outdated job kind options.
	left []int64
}

// sweepDefinitions runs the next step of a scan over all queues, if that step is due. The scan applies the job kind
// options from the worker's code to each queue. hasMore reports that an idle caller should run another step at once.
func (j Jobs) sweepDefinitions(ctx context.Context, req occurrence.ClaimOccurrences, isIdle bool) (hasMore bool, err error) {
	if len(req.Definitions) == 0 || j.Handle.Joined {
		return false, nil
	}
	// Ignore the error: the definitions have only strings, numbers and booleans, which can always be encoded.
	name, _ := json.Marshal(req.Definitions)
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
			s.left = nil // lets the garbage collector free the queue keys
		}
		return s.left == nil, nil
	})
	return pause == 0, err
}

// redefineQueues applies the job kind options from the worker's code to the given queues, wherever the stored options
// differ. It skips a kind whose row is locked. That kind gets the options with its next job.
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
