package server

import (
	"context"
	"errors"

	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// withNewJobs lets a call about one job find it also if its row is still in the table new_jobs. The caller may have committed that
// row just now. The second try is needed even if this call takes no row, because another process may have done so meanwhile.
func withNewJobs[Request, Response any](f func(*call, context.Context, *Request) (*Response, error)) func(*call, context.Context, *Request) (*Response, error) {
	return func(c *call, ctx context.Context, req *Request) (*Response, error) {
		res, err := f(c, ctx, req)
		if c.newJobs == nil || !isUnknownJob(err) {
			return res, err
		}
		if err := c.takeNewJobs(ctx); err != nil {
			return nil, err
		}
		return f(c, ctx, req)
	}
}

func isUnknownJob(err error) bool {
	_, isJob := errors.AsType[*occurrence.UnknownOccurrenceError](err)
	refusal, isOfFlow := errors.AsType[*flowstore.RefusedError](err)
	return isJob || isOfFlow && refusal.Problem == flowstore.Unknown
}

// takeNewJobs returns only retryable errors, because the caller's own request has written nothing.
func (c *call) takeNewJobs(ctx context.Context) error {
	if err := acquire(ctx, c.takingNow, 1); err != nil {
		return err
	}
	defer c.takingNow.Release(1)
	if _, err := runner.TakeNewJobs(ctx, c.newJobs, c.log); err != nil {
		return &store.UnavailableError{Reason: "the rows of new_jobs could not be taken", Err: errkind.Without(err)}
	}
	return nil
}
