package selection_test

import (
	"testing"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
)

func TestRunOfAllWaitingJobsLeavesOutDeliberateWaits(t *testing.T) {
	tally := selection.NewTally(string(ops.Run), "waiting")
	for wait, isTaken := range map[string]bool{"": true, "retrying": true, "scheduled": true, "sleeping": false, "awaiting_signal": false, "awaiting_children": false} {
		assert.Equal(t, isTaken, tally.Take(wait), wait)
	}
	assert.Equal(t, []string{
		"Included: 1 scheduled for later, 1 retrying.",
		"Scheduled jobs run before their time.",
		"Left out, because their own code has asked to wait: 1 sleeping, 1 waiting for a signal, 1 waiting for children.",
	}, tally.Sentences())
}

func TestChosenReasonAndOtherActionsTakeEveryWait(t *testing.T) {
	for _, reason := range jobwait.All() {
		assert.True(t, selection.NewTally(string(ops.Run), string(reason)).Take(string(reason)), reason)
		cancel := selection.NewTally(string(ops.Cancel), "waiting")
		assert.True(t, cancel.Take(string(reason)), reason)
		assert.Regexp(t, `^Included: 1 \w`, cancel.Sentences()[0])
	}
}
