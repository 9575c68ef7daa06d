package app_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// Each process encodes at most two videos at a time, and these take no slot of service.Worker.
func ExampleService_NewWorker() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New()
	defer db.Close()
	encode := func(_ context.Context, video string, _ occurrence.Claimed) error {
		fmt.Println(video, "is encoded")
		stop() // as if the process had got a signal
		return nil
	}

	Encode := occurrence.Define[string]("encode", occurrence.JobOptions{Timeout: time.Hour})
	service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour})
	encoders := service.NewWorker(occurrence.WorkerOptions{Concurrency: 2}) // in each process
	Encode.Handle(encoders, encode)

	if _, err := Encode.Record(ctx, db, "holiday.mov", nil); err != nil {
		log.Print(err)
		return
	}
	fmt.Println(service.Run(ctx))
	// Output:
	// holiday.mov is encoded
	// <nil>
}
