package flow_test

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A status that is set between two steps can be read while the second one runs.
func ExampleStatus_Set() {
	ctx := context.Background()
	db := memory.New()
	worker := newQuietWorker(db)
	Audiobook := flow.Define[[]string, struct{}]("audiobook", flow.Options{})
	Encoded := flow.NewStatus[int]()
	encode := func(chapter string) func(context.Context, string) (struct{}, error) {
		return func(ctx context.Context, _ string) (struct{}, error) {
			done, _ := Encoded.Read(ctx, db, Audiobook.Ref("book-1")) // as a page would, in any process
			fmt.Println("encoding", chapter, "with", done, "done")
			return struct{}{}, nil
		}
	}
	Audiobook.Handle(worker, func(f *flow.Run, chapters []string) (struct{}, error) {
		for n, chapter := range chapters {
			if _, err := flow.Step(f, "encode-"+chapter, encode(chapter)); err != nil {
				return struct{}{}, err
			}
			Encoded.Set(f, n+1) // readable before the next step's function begins
		}
		return struct{}{}, nil
	})

	_, err := Audiobook.Start(ctx, db, []string{"one", "two"}, &occurrence.RecordOptions{ID: "book-1"})
	panicOn(err)
	runDueFlows(ctx, worker)
	// Output:
	// encoding one with 0 done
	// encoding two with 1 done
}
