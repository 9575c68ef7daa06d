package once_test

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

type usageEvent struct {
	ID, Customer string
	Units        int
}

// meter adds an array of events to their customers' totals, and returns an error for each event.
func meter(ctx context.Context, db *sqlite.Store, events []usageEvent) []error {
	messages := make([]once.Message, len(events))
	for i, e := range events {
		body := fmt.Append(nil, e.Units)
		messages[i] = once.Message{Handler: "meter", ID: e.Customer + "/" + e.ID, Body: body, PublishedNow: true}
	}
	errs := once.DoAll(ctx, db, messages, func(ctx context.Context, tx *sqlite.Tx, batch iter.Seq2[context.Context, int]) error {
		sums := map[string]int{} // inside the handler, which can run again
		for ctx, i := range batch {
			e := events[i]
			countersign.SetDataSubject(ctx, e.Customer)
			if e.Units < 0 {
				return once.Refuse(fmt.Errorf("%d units", e.Units)) // refuses only this event
			}
			sums[e.Customer] += e.Units
		}
		const add = "INSERT INTO totals VALUES (?, ?) ON CONFLICT (customer) DO UPDATE SET units = totals.units + excluded.units"
		for _, customer := range slices.Sorted(maps.Keys(sums)) {
			if _, err := tx.SQL.ExecContext(ctx, add, customer, sums[customer]); err != nil {
				return err
			}
		}
		return nil
	})
	return errs
}

// Each event counts once, although one is repeated and one is bad.
func ExampleDoAll() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "once-")
	if err != nil {
		fmt.Println(err)
		return
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "billing.db"), nil)
	if err != nil {
		fmt.Println(err)
		return
	}
	defer db.Close()
	if _, err := db.DB().Exec("CREATE TABLE totals (customer TEXT PRIMARY KEY, units INTEGER)"); err != nil {
		fmt.Println(err)
		return
	}

	for _, err := range meter(ctx, db, []usageEvent{{"1", "ann", 5}, {"2", "ann", -1}, {"3", "ann", 2}, {"1", "ann", 5}}) {
		fmt.Println(err)
	}
	var total int
	err = db.DB().QueryRow("SELECT units FROM totals WHERE customer = 'ann'").Scan(&total)
	fmt.Println(total, err)
	// Output:
	// <nil>
	// once: handler "meter" refused message "ann/2": -1 units
	// <nil>
	// <nil>
	// 7 <nil>
}
