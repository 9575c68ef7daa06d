package flow

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
)

// After a restore, the ledger lacks the calls that were made since the backup. But a call's key derives from its flow and its step, so
// it is the same again, and the look-up finds it. This file is for [occurrence.WorkerOptions].AfterRestore.

// lookUpAgainAfter is how long a call waits if that look-up has failed. No attempt counts, so the delay can't grow with them.
const lookUpAgainAfter = 10 * time.Second

// findLostCall looks a call up before the ledger begins its attempt, so a crash meanwhile leaves nothing in doubt. If the call was made,
// it returns a function that stands in for the user's, and returns that result. Otherwise the function is nil.
//
// It ignores the step's [LookUpLag]. That counts from the step's last attempt, of which the restored history knows nothing.
func (s *step) findLostCall(lookUp lookUpFunc) (stepFunc, error) {
	f := s.run
	result, found, err := s.callLookUp(lookUp, jobstep.ProviderKey(f.live.job.GlobalID, s.Key()))
	host := f.live.attempt.Host()
	switch {
	case err == nil && found:
		return func(context.Context, string) (any, error) { return result, nil }, nil
	case err == nil:
		return nil, nil //nolint:nilnil // the call is still to be made
	case host.IsInterrupted(), f.suspension() != nil:
		return nil, f.suspend(verdict{})
	}
	delay, _ := host.Postponement(err)
	failsAgain := s.LastError != ""
	s.LastError = textOf(err)
	wait := verdict{Release: flowstore.Release{
		Delay: max(delay, lookUpAgainAfter),
		For:   "the look-up of " + s.String() + " after a restore",
		Error: fmt.Sprintf("the look-up of %s has failed, so its call waits: %s", s, s.LastError),

		FailsAgain: failsAgain, // so the flow becomes late, and raises an alert
	}}
	return nil, s.suspend(f.withThrottle(wait, err))
}
