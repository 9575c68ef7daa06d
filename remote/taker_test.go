package remote_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
)

func TestHandlerTakesNewJobsUntilItIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		jobsAfterRow := func(number int64) int {
			require.NoError(t, engine.DriverOf(db.Store).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
				return tx.Write(ctx, backendtest.InsertNewJobs(time.Now(), backendtest.NewJobRow{"number": number, "kind": "mail"}))
			}))
			time.Sleep(time.Second)
			return len(backendtest.NewJobs{Store: db}.Jobs(t, "mail"))
		}
		_, plain, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(nil)})
		require.NoError(t, err)
		defer plain.Close()
		assert.Zero(t, jobsAfterRow(1))

		_, taking, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(nil), TakeNewJobs: true})
		require.NoError(t, err)
		assert.Equal(t, 2, jobsAfterRow(2))
		require.NoError(t, taking.Close())
		assert.Equal(t, 2, jobsAfterRow(3))
	})
}

func TestWorkerOfAClientCannotTakeNewJobs(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	client := remote.NewClient(server.Client(), server.URL, remote.ClientOptions{})
	err := occurrence.NewWorker(client, countersign.DefaultScope(), occurrence.WorkerOptions{TakeNewJobs: true}).Run(t.Context())
	var malformed *countersign.MalformedError
	require.ErrorAs(t, err, &malformed)
	assert.Equal(t, "option TakeNewJobs", malformed.Field)
}
