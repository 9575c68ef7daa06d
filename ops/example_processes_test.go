package ops_test

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

func ExampleReadProcesses() {
	ctx, stop := context.WithCancel(context.Background())
	db := memory.New()
	if err := ops.NameProcess(db, "shop", "2026.03.1"); err != nil {
		panic(err)
	}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(worker, "send-invoice", func(context.Context, int, occurrence.Claimed) error { return nil })
	var running sync.WaitGroup
	running.Go(func() { _ = worker.Run(ctx) })
	defer running.Wait()
	defer stop()

	var list ops.ProcessList
	for len(list.Processes) == 0 { // a process is listed a moment after its start
		time.Sleep(50 * time.Millisecond)
		var err error
		list, err = ops.ReadProcesses(ctx, db)
		if err != nil {
			panic(err)
		}
	}
	for _, p := range list.Processes {
		fmt.Println(p.Name, p.Version, p.Duties[0].Names)
	}
	// Output: shop 2026.03.1 [send-invoice]
}
