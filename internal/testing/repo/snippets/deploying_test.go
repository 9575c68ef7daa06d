package snippets_test

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/sqlite"
)

func trackOrder(ctx context.Context, tx *sqlite.Tx, d eventlog.Delivery) error {
	switch d.Type {
	case "order-placed":
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO open_orders VALUES (?)", d.Source)
		return err
	case "invoice-created": // known, and of no interest here
		return nil
	default: // a newer process may know it
		return eventlog.Outage(fmt.Errorf("unknown type of event %q", d.Type))
	}
}
