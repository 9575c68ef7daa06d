package flow_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// A deletion that was refused can be requested again under the same key. Each decision reaches the latest request.
func ExampleFlow_Find() {
	ctx := context.Background()
	db := memory.New()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	Decided := flow.NewSignal[string]("decided")
	Deletion := flow.Define[string, string]("deletion", flow.Options{})
	Deletion.Handle(worker, func(f *flow.Run, _ string) (string, error) { return Decided.AwaitOnly(f, "decision", 0) })

	const name = "package-7"
	for _, decision := range []string{"refused", "approved"} {
		if _, err := Deletion.Start(ctx, db, name, &occurrence.RecordOptions{UniqueKey: name, UntilEnded: true}); err != nil {
			log.Fatal(err)
		}

		ref, err := Deletion.Find(ctx, db, name, nil)
		if err != nil {
			log.Fatal(err)
		}
		if err := Decided.Send(ctx, db, ref, decision); err != nil {
			log.Fatal(err)
		}
		if _, err := worker.RunDue(ctx); err != nil {
			log.Fatal(err)
		}
		fmt.Println(ref.Wait(ctx, db))
	}
	// Output:
	// refused <nil>
	// approved <nil>
}
