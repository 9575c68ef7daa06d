package occurrence

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// Sleep is the step that lets the job wait, by the store's clock. The first time it returns an error, which you return from the
// handler. That frees the worker, and counts no attempt. After d, the handler runs again, gets the results of its earlier steps, and
// Sleep returns nil. If d is not positive, it does so at once.
//
// The job sleeps whatever the handler makes of the error, and no other step begins. The sleep begins when the handler has returned,
// so those of several goroutines follow each other. It ends early if the job is woken: see [Waker]. The rules of [Step] hold.
//
// Deprecated: Use flow.Sleep in a flow. A job without steps can wait with [NotYet].
func Sleep(ctx context.Context, db receipt.Store, job Claimed, name string, d time.Duration) (err error) {
	s := step{job, name, jobstep.Of(job)}
	if err := s.enterOn(ctx, db, true); err != nil {
		return err
	}
	defer func() { s.attempt.Leave(ctx, name, err) }()
	stored, found, err := s.findStored(readReceipts(ctx, db, job))
	switch {
	case err != nil:
		return err
	case found && stored.Kind != jobstep.Sleep:
		return s.refuse(errors.New("an earlier attempt has stored a result under this name"))
	case found || d <= 0:
		return nil
	}
	if err := s.attempt.Admit(ctx, inDoubt); err != nil {
		return err
	}
	req := s.request(jobstep.Sleep, strconv.AppendInt(nil, int64(d), 10))
	req.Step.Sleep = d
	return s.attempt.Halt(ctx, jobstep.Halt{
		Err:    NotYet(d, fmt.Errorf("the job sleeps in step %q", name)),
		Reason: jobstep.Sleeping,
		Wait: func(ctx context.Context) error {
			_, err := db.RecordEffect(ctx, req)
			return err
		},
	})
}
