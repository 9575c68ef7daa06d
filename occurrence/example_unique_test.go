package occurrence_test

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
)

// An account has one backup at a time. The second request gets the id of the first job, although that has begun.
func ExampleRecordOptions_untilEnded() {
	ctx := context.Background()
	db := memory.New()
	Backup := occurrence.Define[string]("backup", occurrence.JobOptions{})
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	Backup.Handle(worker, func(context.Context, string, occurrence.Claimed) error {
		return occurrence.Snooze(time.Hour) // the upload takes its time
	})

	const account = "account-7"
	for range 2 {
		recorded, err := Backup.Record(ctx, db, account, &occurrence.RecordOptions{UniqueKey: account, UntilEnded: true})
		if err != nil {
			log.Fatal(err)
		}
		if _, err := worker.RunDue(ctx); err != nil {
			log.Fatal(err)
		}
		status, err := Backup.Ref(recorded.ID).Read(ctx, db)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(status.Payload, status.State, "duplicate:", recorded.AlreadyRecorded)
	}
	// Output:
	// account-7 waiting duplicate: false
	// account-7 waiting duplicate: true
}

// A booking has moved, and so has its reminder. The key finds the latest one.
func ExampleJob_Find() {
	ctx := context.Background()
	db := memory.New()
	Reminder := occurrence.Define[string]("reminder", occurrence.JobOptions{})
	for _, day := range []string{"Monday", "Friday"} {
		_, err := Reminder.Record(ctx, db, day, &occurrence.RecordOptions{UniqueKey: "booking-7", Replace: true, Delay: time.Hour})
		if err != nil {
			log.Fatal(err)
		}
	}

	ref, err := Reminder.Find(ctx, db, "booking-7", nil) // the latest job with that unique key
	if err != nil {
		log.Fatal(err)
	}
	job, err := ref.Read(ctx, db)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(job.Payload, job.State)
	// Output: Friday waiting
}
