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

// L is the last day of the month, also in a leap year.
func ExampleJob_Schedule_lastDayOfTheMonth() {
	ctx := context.Background()
	clock := &settableClock{time.Date(2028, 2, 1, 0, 0, 0, 0, time.UTC)}
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock})
	closeBooks := occurrence.Define[struct{}]("close-books", occurrence.JobOptions{})
	if err := closeBooks.Schedule(ctx, db, "0 18 L * *", struct{}{}); err != nil {
		log.Fatal(err)
	}
	schedules, err := db.ListSchedules(ctx, countersign.DefaultScope())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(schedules[0].Next())
	// Output: 2028-02-29 18:00:00 +0000 UTC <nil>
}
