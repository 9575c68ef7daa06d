package jobqueue

import (
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	queuerules "github.com/countersign/countersign/occurrence/rules"
)

// EndWait is [queuerules.DecideWake] for a job that has got what it has waited for. One that was due for a check is written too,
// because its stored reason no longer holds.
func EndWait(i queuerules.Item, now time.Time) (queuerules.Decision, error) {
	d, err := queuerules.DecideWake(i, now)
	if err == nil && jobwait.Wait(d.Item.WaitReason).OutlastsDueTime() {
		d.Item.WaitReason = ""
		d.Item.WaitsFor = ""
		d.Writes = true
	}
	return d, err
}
