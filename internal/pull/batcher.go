package pull

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

const (
	requestTimeout = 10 * time.Second // of a request that has no single caller
	maxAttempts    = 7                // for a handle with transient errors: about a second of pauses
)

// gatherDelay is how long a request that is not full waits for more handlers to end. A request for each
// message would be slow and expensive.
const gatherDelay = 5 * time.Millisecond

// A batcher joins concurrent acknowledgments into one request. A batch is sent when it is full, when
// no handler runs any more, or after gatherDelay.
type batcher struct {
	send func(ctx context.Context, handles []string) []error
	size int

	running atomic.Int64 // deliveries whose handlers may still add to a batch

	mu   sync.Mutex
	open *ackBatch // still takes handles; nil if there is none
}

type ackBatch struct {
	ctx     context.Context // has the values of the first caller
	handles []string
	timer   *timer.Timer
	done    chan struct{}
	errs    []error // set before done is closed
}

// do acknowledges a handle, and repeats that after a transient error.
func (b *batcher) do(ctx context.Context, handle string) error {
	errs := retryTransient(ctx, []string{handle}, func([]string) []error {
		batch, index := b.add(ctx, handle)
		select {
		case <-batch.done:
			return batch.errs[index : index+1]
		case <-ctx.Done():
			return []error{context.Cause(ctx)}
		}
	})
	return errs[0]
}

func (b *batcher) add(ctx context.Context, handle string) (batch *ackBatch, index int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == nil {
		b.open = &ackBatch{ctx: context.WithoutCancel(ctx), done: make(chan struct{})}
	}
	batch = b.open
	index = len(batch.handles)
	batch.handles = append(batch.handles, handle)
	if b.running.Load() == 0 || len(batch.handles) == b.size {
		b.sendOpen()
	} else if batch.timer == nil {
		batch.timer = timer.AfterFunc(gatherDelay, func() { b.sendLate(batch) })
	}
	return batch, index
}

func (b *batcher) sendLate(batch *ackBatch) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.open == batch {
		b.sendOpen()
	}
}

// sendOpen starts the request of the open batch. The caller holds mu.
func (b *batcher) sendOpen() {
	batch := b.open
	b.open = nil
	if batch.timer != nil {
		batch.timer.Stop()
	}
	go func() {
		ctx, cancel := context.WithTimeout(batch.ctx, requestTimeout)
		defer cancel()
		batch.errs = b.send(ctx, batch.handles)
		close(batch.done)
	}()
}

// retryTransient calls send, and again with the handles that have failed with a transient error. It
// returns the last result of each handle.
func retryTransient(ctx context.Context, handles []string, send func(handles []string) []error) []error {
	errs := send(handles)
	var backoff runner.Backoff
	for range maxAttempts - 1 {
		var failed []string
		var indexes []int
		for i, err := range errs {
			if isTransient(err) {
				failed = append(failed, handles[i])
				indexes = append(indexes, i)
			}
		}
		if len(failed) == 0 || backoff.Sleep(ctx) != nil {
			break
		}
		for i, err := range send(failed) {
			errs[indexes[i]] = err
		}
	}
	return errs
}
