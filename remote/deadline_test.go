package remote_test

import (
	"context"
	"errors"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/remote"
)

// A manualDeadline is a context whose deadline passes when the test closes its channel.
type manualDeadline struct {
	context.Context
	passed chan struct{}
}

func (d manualDeadline) Done() <-chan struct{} { return d.passed }

func (d manualDeadline) Err() error {
	select {
	case <-d.passed:
		return context.DeadlineExceeded
	default:
		return nil
	}
}

func TestJobThatIsCutOffStaysFailingAndLetsOthersRun(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	token := strings.Repeat("t", 40)
	scope := countersign.DefaultScope()
	rights := []remote.Right{remote.Work, remote.Define}
	callers := map[string]remote.Caller{token: {Name: "mailer", Scopes: []countersign.Scope{scope}, Rights: rights}}
	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(callers)})
	require.NoError(t, err)
	server := httptest.NewServer(handler)
	defer server.Close()
	defer handler.Close()
	client := remote.NewClient(nil, server.URL, remote.ClientOptions{Token: token})
	defer client.Close()

	var call manualDeadline
	worker := occurrence.NewWorker(client, scope, occurrence.WorkerOptions{Concurrency: 1})
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{})
	mail.Handle(worker, func(ctx context.Context, id string, job occurrence.Claimed) error {
		switch {
		case id == "healthy":
			return nil
		case job.Attempt == 1:
			return errors.New("status 503")
		}
		close(call.passed)
		<-ctx.Done()
		return ctx.Err()
	})
	enqueue := func(id string) {
		_, err := mail.Record(t.Context(), db, id, &occurrence.RecordOptions{ID: id})
		require.NoError(t, err)
	}
	runEachMinute := func(calls int) {
		for range calls {
			call = manualDeadline{t.Context(), make(chan struct{})}
			if _, err := worker.RunDue(call); err != nil {
				require.ErrorIs(t, err, context.DeadlineExceeded)
			}
			database.Advance(time.Minute)
		}
	}
	failingSince := func() time.Time {
		page, err := ops.List(t.Context(), db, ops.Filter{State: "retrying"})
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		return page.Items[0].Since
	}

	enqueue("hangs")
	runEachMinute(1)
	firstFailure := failingSince()
	enqueue("healthy")
	runEachMinute(3)
	assert.Equal(t, firstFailure, failingSince())
	healthy, err := mail.Ref("healthy").Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Completed, healthy.State)
}
