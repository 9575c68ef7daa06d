package decision

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

var errEndsUnseenSleep = &notOfferedError{model.Run, model.Item{
	Note: "It sleeps, and ending a sleep can't be taken back. " +
		"To end it, pass the confirmation token that show prints (-seen, or Decision.Seen).",
}}

// runJob makes a job due. It ends a sleep only if the operator has seen that sleep.
func runJob(ctx context.Context, v *record.View, d model.Decision, names []string) error {
	waker, ok := v.DB.(occurrence.Waker)
	if !ok {
		return record.Unsupported(v.DB, "WakeOccurrence")
	}
	job, err := v.ReadJobHead(ctx, names[0])
	if err != nil {
		return err
	}
	endsSleep := isAsleep(job, v.Now)
	if endsSleep && d.Seen == "" {
		return errEndsUnseenSleep
	}
	if endsSleep { // the job can have reached it since the first check
		if err := checkSeen(ctx, v, d); err != nil {
			return err
		}
	}
	_, err = waker.WakeOccurrence(ctx, occurrence.WakeOccurrence{
		Scope: job.Scope, ID: job.ID, Operator: d.Operator, Reason: d.Reason, KeepSleep: !endsSleep, DryRun: dryRunOf(d),
	})
	return err
}

// isAsleep reports whether a flow sleeps between two steps.
func isAsleep(job occurrence.Occurrence, now time.Time) bool {
	return job.State == occurrence.Waiting && job.DueAt.After(now) && job.WaitReason == string(jobwait.Sleeping) && job.HeldSince.IsZero()
}
