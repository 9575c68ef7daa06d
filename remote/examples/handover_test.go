package examples_test

import (
	"context"
	"fmt"
	"log/slog"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/remote"
	"github.com/countersign/countersign/store/sqlite"
)

type Order struct {
	ID    string `json:"id"`
	Cents int    `json:"cents"`
}

type Score struct {
	Risk int `json:"risk"`
}

var (
	Review     = flow.Define[Order, Score]("review", flow.Options{Strict: true})
	ScoreOrder = occurrence.Define[Order]("score-order", occurrence.JobOptions{})
	Scored     = flow.NewSignal[Score]("scored")
)

const (
	scorerToken   = "0123456789abcdef"
	reviewerToken = "fedcba9876543210"
)

// A shop runs the flow, and serves its store to the scorer.
type shop struct {
	db     *sqlite.Store
	worker *occurrence.Worker
	server *httptest.Server
	close  func()
}

func openShop(ctx context.Context) shop {
	folder := must(os.MkdirTemp("", "shop"))
	db := must(sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil))
	worker := newWorker(db)
	Review.Handle(worker, func(f *flow.Run, order Order) (Score, error) {
		_, err := flow.Tx(f, db, "ask", func(ctx context.Context, tx *sqlite.Tx) (string, error) {
			job, err := ScoreOrder.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID})
			return job.ID, err
		})
		if err != nil {
			return Score{}, err
		}
		return Scored.AwaitOnly(f, "score", time.Hour)
	})

	_, handler, err := remote.NewHandler(db, remote.Options{Authenticate: remote.Tokens(map[string]remote.Caller{scorerToken: {
		Name:   "scorer",
		Scopes: []countersign.Scope{countersign.DefaultScope()},
		Rights: []remote.Right{remote.Work, remote.Define, remote.SignalFlows},
	}, reviewerToken: {
		Name:   "reviewer",
		Scopes: []countersign.Scope{countersign.DefaultScope()},
		Rights: []remote.Right{remote.Record, remote.ReadFlows},
	}})})
	server := httptest.NewServer(must(handler, err))
	return shop{db: db, worker: worker, server: server, close: func() {
		handler.Close()
		server.Close()
		db.Close()
		_ = os.RemoveAll(folder)
	}}
}

func newWorker(queue occurrence.Queue) *occurrence.Worker {
	return occurrence.NewWorker(queue, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// A flow hands work to a program without the database. This scorer does in Go what python/scorer.py does.
func Example_handOver() {
	ctx := context.Background()
	shop := openShop(ctx)
	defer shop.close()
	ref := must(Review.Start(ctx, shop.db, Order{ID: "order-42", Cents: 3500}, &occurrence.RecordOptions{ID: "order-42"}))
	must(shop.worker.RunDue(ctx))

	client := remote.NewClient(nil, shop.server.URL, remote.ClientOptions{Token: scorerToken})
	defer client.Close()
	scorer := newWorker(client)
	ScoreOrder.Handle(scorer, func(ctx context.Context, order Order, job occurrence.Claimed) error {
		_, err := Scored.SendOnce(ctx, client, Review.Ref(order.ID), job.ID, Score{Risk: order.Cents / 1000})
		return err
	})
	must(scorer.RunDue(ctx))

	must(shop.worker.RunDue(ctx))
	fmt.Println(ref.Result(ctx, shop.db))
	// Output: {3} true <nil>
}

func TestLanguagesFlowHandsWorkToPython(t *testing.T) {
	python := os.Getenv("COUNTERSIGN_TEST_PYTHON")
	if python == "" {
		t.Skip("make test-python runs the examples in Python")
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute) // only against a hang
	defer cancel()
	shop := openShop(ctx)
	defer shop.close()
	start := func(id string) flow.Ref[Score] {
		ref := must(Review.Start(ctx, shop.db, Order{ID: id, Cents: 3500}, &occurrence.RecordOptions{ID: id}))
		must(shop.worker.RunDue(ctx))
		return ref
	}
	withdrawn, wanted := start("order-41"), start("order-42")
	require.NoError(t, withdrawn.Cancel(ctx, shop.db, "its signal comes too late"))
	must(shop.worker.RunDue(ctx))

	script := func(token string, args ...string) *exec.Cmd {
		cmd := exec.CommandContext(ctx, python, args...)
		cmd.Env = append(os.Environ(), "COUNTERSIGN_URL="+shop.server.URL, "COUNTERSIGN_TOKEN="+token)
		cmd.Stderr = t.Output()
		return cmd
	}
	scorer := script(scorerToken, "python/scorer.py")
	require.NoError(t, scorer.Start())
	defer func() {
		cancel()
		_ = scorer.Wait() // it was killed
	}()

	// Both jobs are completed, also the one whose flow has ended.
	for snapshot, err := range shop.db.ObserveOccurrences(ctx, occurrence.ObserveOccurrences{}) {
		require.NoError(t, err)
		isScoring := false
		for _, job := range snapshot.Occurrences {
			require.Empty(t, job.LastError)
			isScoring = isScoring || job.Trigger == "score-order"
		}
		if !isScoring {
			break
		}
	}
	must(shop.worker.RunDue(ctx))
	assert.Equal(t, Score{Risk: 3}, must(wanted.Wait(ctx, shop.db)))

	// Python can also start a flow, and wait for its end.
	var working sync.WaitGroup
	working.Go(func() { assert.ErrorIs(t, shop.worker.Run(ctx), context.Canceled) })
	printed, err := script(reviewerToken, "python/review.py", "order-41", "order-43").Output()
	cancel()
	working.Wait()
	require.NoError(t, err)
	assert.Equal(t, "order-41 cancelled countersign.cancelled\norder-43 {'risk': 3}\n", string(printed))
}
