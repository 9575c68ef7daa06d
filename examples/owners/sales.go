package main

import (
	"context"
	"net/http"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/sqlite"
)

const salesTable = "CREATE TABLE IF NOT EXISTS sales (order_id TEXT, item TEXT, cents INTEGER, PRIMARY KEY (order_id, item))"

// projectSales keeps the read model. It gets each event once, and its rows commit together with its progress.
func projectSales(ctx context.Context, tx *sqlite.Tx, order string, records []durable.Record) error {
	if len(records) == 0 { // the order was erased
		if err := deletePlacedOrder(ctx, tx, order); err != nil { // no command tells the inline read model
			return err
		}
		_, err := tx.SQL.ExecContext(ctx, "DELETE FROM sales WHERE order_id = ?", order)
		return err
	}
	for _, record := range records {
		event, err := orderMachine.Decode(order, record)
		if err != nil {
			return err
		}
		paid, _ := event.(Paid) // any other event has no items
		for item, cents := range paid.Items {
			if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO sales VALUES (?, ?, ?)", order, item, cents); err != nil {
				return err
			}
		}
	}
	return nil
}

// showSales answers with what each item has brought in, in cents. It lags a little behind the orders.
func showSales(db *sqlite.Store) http.Handler {
	return show(func(r *http.Request) (any, error) {
		rows, err := db.DB().QueryContext(r.Context(), "SELECT item, sum(cents) FROM sales GROUP BY item")
		if err != nil {
			return nil, err
		}
		defer func() { _ = rows.Close() }()
		sales := map[string]int{}
		for rows.Next() {
			var item string
			var cents int
			if err := rows.Scan(&item, &cents); err != nil {
				return nil, err
			}
			sales[item] = cents
		}
		return sales, rows.Err()
	})
}
