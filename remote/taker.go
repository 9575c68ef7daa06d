package remote

import (
	"context"
	"log/slog"
	"sync"

	"github.com/countersign/countersign/internal/facade"
)

// A taker turns the rows of the table new_jobs into jobs, for a handler.
type taker struct {
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func startTaker(db Store, log *slog.Logger) (*taker, error) {
	take, err := facade.NewJobsTaker(db, log)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithCancel(context.Background())
	t := &taker{cancel: cancel}
	t.running.Go(func() { take(ctx) })
	return t, nil
}

// stop returns when the taker has ended. A nil taker has.
func (t *taker) stop() {
	if t != nil {
		t.cancel()
		t.running.Wait()
	}
}
