package flow_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/store/memory"
)

// The flow is cancelled during a step that could take an hour. The step's context ends, and then the flow does.
func Example_interruptible() {
	ctx := context.Background()
	db := memory.New()
	worker := newQuietWorker(db)
	begun := make(chan struct{})
	render := func(ctx context.Context, _ string) (string, error) {
		close(begun)
		<-ctx.Done()
		fmt.Println("the step is interrupted:", errors.Is(context.Cause(ctx), flow.ErrCancelled))
		return "", ctx.Err()
	}
	film := flow.Define[string, string]("film", flow.Options{})
	film.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "render", render, flow.Interruptible, flow.Timeout(time.Hour))
	})

	ref, err := film.Start(ctx, db, "holiday", nil)
	panicOn(err)
	var working sync.WaitGroup
	working.Go(func() { runDueFlows(ctx, worker) })
	<-begun
	panicOn(ref.Cancel(ctx, db, "the customer has changed their mind"))
	working.Wait()

	_, _, err = ref.Result(ctx, db)
	fmt.Println("the flow is cancelled:", errors.Is(err, flow.ErrCancelled))
	// Output:
	// the step is interrupted: true
	// the flow is cancelled: true
}
