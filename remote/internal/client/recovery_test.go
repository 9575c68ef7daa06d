package client_test

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/memory"
)

// claimants run a worker or a consumer of payouts.
var claimants = map[string]func(w *world, q occurrence.Queue) (stop func() error){
	"worker": func(w *world, q occurrence.Queue) func() error { return w.work(q, payout, succeed) },
	"consumer": func(w *world, q occurrence.Queue) func() error {
		handle := func(context.Context, *memory.Tx, ack.Message) (int, error) { return 0, nil }
		return w.run(func(ctx context.Context) error {
			return ack.Once(ctx, ack.Jobs(q, countersign.Scope{}), w.db, "pay", handle, ack.Options{Logger: quiet})
		})
	},
}

func TestStopOutlastsAShortOutageToGiveBackALostClaim(t *testing.T) {
	for name, start := range claimants {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				w.record(payout, "1")
				w.holdReplies("ClaimOccurrences")
				stop := start(w, w.client)
				require.Equal(t, occurrence.InProgress, w.read(payout, "1").State)
				w.server.intercept("ListLeases", fail(http.StatusServiceUnavailable))
				time.AfterFunc(2*time.Second, func() { w.server.intercept("ListLeases", nil) })
				require.ErrorIs(t, stop(), context.Canceled)
				job := w.read(payout, "1")
				assert.Equal(t, occurrence.Waiting, job.State)
				assert.Zero(t, job.Attempt)
			})
		})
	}
}

func TestIdleWorkerStopsSoonWithoutItsServer(t *testing.T) {
	for name, takeAway := range map[string]func(w *world){
		"refusing": func(w *world) { w.server.intercept("ListLeases", fail(http.StatusServiceUnavailable)) },
		"silent":   func(w *world) { w.holdReplies("ListLeases") },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T, w *world) {
				stop := w.work(w.client, payout, succeed)
				takeAway(w)
				began := time.Now()
				require.ErrorIs(t, stop(), context.Canceled)
				assert.Less(t, time.Since(began), 5*time.Second)
			})
		})
	}
}

// A forgetfulQueue claims with a new context, which has only the end of the caller's.
type forgetfulQueue struct{ occurrence.Queue }

func (q forgetfulQueue) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	fresh, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	claimed, err := q.Queue.ClaimOccurrences(fresh, req)
	if err != nil {
		return nil, fmt.Errorf("wrapped: %w", err)
	}
	return claimed, nil
}

func TestLostClaimIsGivenBackBehindAWrapperWithANewContext(t *testing.T) {
	for name, start := range claimants {
		t.Run(name, func(t *testing.T) {
			inWorlds(t, func(t *testing.T, w *world) {
				w.record(payout, "1")
				w.server.intercept("ClaimOccurrences", firstOnly(loseReply))
				start(w, forgetfulQueue{w.client})
				pass(5 * time.Second)
				job := w.read(payout, "1")
				assert.Equal(t, occurrence.Completed, job.State)
				assert.Equal(t, 1, job.Attempt)
			})
		})
	}
}

// invent answers in the place of the server, with the status 200.
func invent(body string) middleware {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, body)
	}
}

func TestJSONThatAProxyInventsIsNoAnswer(t *testing.T) {
	for protocol, o := range map[string]remote.ClientOptions{"binary": {}, "json": {JSON: true}, "grpc": {GRPC: true}} {
		for _, body := range []string{`{}`, `{"status":"ok","data":{"jobs":[]}}`} {
			for _, call := range []string{"ClaimOccurrences", "ReadCapabilities", "ListLeases", "ReleaseOccurrence", "CompleteOccurrence"} {
				t.Run(protocol+" "+call+" "+body, func(t *testing.T) {
					inWorldWith(t, o, func(_ *testing.T, w *world) {
						w.record(payout, "1")
						w.server.intercept(call, firstOnly(invent(body)))
						w.server.intercept("ClaimOccurrences", firstOnly(func(rw http.ResponseWriter, r *http.Request, next http.Handler) {
							next.ServeHTTP(httptest.NewRecorder(), r)
							invent(body)(rw, r, next)
						}))
						h := &slowJob{}
						w.work(w.client, payout, h.handle)
						pass(5 * time.Second)
						w.requireDoneOnce("1", h)
					})
				})
			}
		}
	}
}
