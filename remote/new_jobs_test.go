package remote_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"strings"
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

func TestCallsFindAJobWhoseRowWasJustCommitted(t *testing.T) {
	const token = "0123456789abcdef0123456789abcdef"
	id := occurrence.ID(countersign.DefaultScope(), "countersign.flow:review", "42")
	for method, body := range map[string]string{
		"GetOccurrence":    `{"id": "` + id + `"}`,
		"CancelOccurrence": `{"id": "` + id + `", "reason": "withdrawn"}`,
		"SignalFlow":       `{"flow": "review", "flowId": "42", "signal": "scored", "signalId": "1", "payload": 1}`,
		"CancelFlow":       `{"flow": "review", "flowId": "42"}`,
		"GetFlowStatus":    `{"flow": "review", "flowId": "42"}`,
		"GetFlowState":     `{"flow": "review", "flowId": "42"}`,
		"GetFlowResult":    `{"flow": "review", "flowId": "42"}`,
	} {
		t.Run(method, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				defer db.Close()
				caller := remote.Caller{
					Name:   "shop",
					Scopes: []countersign.Scope{countersign.DefaultScope()},
					Rights: []remote.Right{remote.Operate, remote.SignalFlows, remote.CancelFlows, remote.ReadFlows},
				}
				options := remote.Options{Authenticate: remote.Tokens(map[string]remote.Caller{token: caller}), TakeNewJobs: true}
				path, handler, err := remote.NewHandler(db, options)
				require.NoError(t, err)
				defer handler.Close()
				call := func() *httptest.ResponseRecorder {
					req := httptest.NewRequestWithContext(t.Context(), http.MethodPost, path+method, strings.NewReader(body))
					req.Header.Set("Authorization", "Bearer "+token)
					req.Header.Set("Content-Type", "application/json")
					res := httptest.NewRecorder()
					handler.ServeHTTP(res, req)
					return res
				}
				assert.Equal(t, http.StatusNotFound, call().Code)

				synctest.Wait() // the handler has looked at the table, and the clock stands still
				require.NoError(t, engine.DriverOf(db.Store).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
					row := backendtest.NewJobRow{"number": int64(1), "kind": "countersign.flow:review", "id": "42"}
					return tx.Write(ctx, backendtest.InsertNewJobs(time.Now(), row))
				}))
				res := call()
				assert.Equal(t, http.StatusOK, res.Code, res.Body.String())
			})
		})
	}
}
