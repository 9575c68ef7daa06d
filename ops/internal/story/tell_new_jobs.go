package story

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// tellNewJob tells a row of new_jobs, pending or refused.
func (t *teller) tellNewJob(ctx context.Context, d record.Delivery) (relatives, error) {
	t.item(d.Item)
	t.add(model.Entry{At: d.NewJob.InsertedAt, Subject: d.Item.Subject, Stage: stageJob, What: "inserted", Detail: "into new_jobs"})
	var related relatives
	if record.KindOf(d.Item.Cause) != "" { // a program can set any text
		related.cause = d.Item.Cause
	}
	return related, t.addLetters(ctx, d.Letters)
}

// findNewJobs returns the rows that a record has caused. Without them, its verdict would say that all is done.
func (t *teller) findNewJobs(ctx context.Context, cause countersign.Subject, r relatives) (subjects []countersign.Subject, err error) {
	if r.until.IsZero() || t.family != nil {
		return nil, nil
	}
	all, err := t.NewJobs(ctx, t.IsScan)
	if err != nil {
		return nil, err
	}
	if all.IsCut {
		t.cut("Only the first %d rows of new_jobs were looked at.", record.MostNewJobs)
	}
	for _, row := range all.Rows {
		if row.Cause == cause {
			subjects = append(subjects, row.Subject())
		}
	}
	return subjects, nil
}

func judgeNewJob(i model.Item) (urgency, string) {
	if i.State == record.StateDeadLetter {
		return keepsFailing, "was not recorded: its row of new_jobs was refused, and is a dead letter"
	}
	return stillWaiting, "is still a row of new_jobs, and waits for countersign-server or a worker with TakeNewJobs"
}
