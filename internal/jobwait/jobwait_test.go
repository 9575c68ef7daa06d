package jobwait_test

import (
	"testing"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/stretchr/testify/assert"
)

func TestFirstReasonThatAppliesDecides(t *testing.T) {
	for name, c := range map[string]struct {
		facts jobwait.Facts
		want  jobwait.Wait
	}{
		"nothing":                      {jobwait.Facts{}, jobwait.Due},
		"held after a failure":         {jobwait.Facts{IsHeld: true, HasFailed: true, IsLater: true}, jobwait.Held},
		"in doubt, due for a check":    {jobwait.Facts{Stored: jobwait.InDoubt, IsRateLimited: true}, jobwait.InDoubt},
		"children, due for a check":    {jobwait.Facts{Stored: jobwait.Children}, jobwait.Children},
		"asleep":                       {jobwait.Facts{Stored: jobwait.Sleeping, IsLater: true}, jobwait.Sleeping},
		"sleep is over":                {jobwait.Facts{Stored: jobwait.Sleeping}, jobwait.Due},
		"signal has timed out":         {jobwait.Facts{Stored: jobwait.Signal}, jobwait.Due},
		"back-off has passed":          {jobwait.Facts{HasFailed: true, IsRateLimited: true, IsBehindOrderKey: true}, jobwait.Retrying},
		"later, and behind another":    {jobwait.Facts{IsLater: true, IsBehindOrderKey: true}, jobwait.Scheduled},
		"behind another, with a limit": {jobwait.Facts{IsBehindOrderKey: true, IsRateLimited: true}, jobwait.Ordered},
		"only the limit":               {jobwait.Facts{IsRateLimited: true}, jobwait.RateLimited},
	} {
		assert.Equal(t, c.want, c.facts.Wait(), name)
	}
}
