package main

import (
	"context"
	"net/http"

	"github.com/countersign/countersign/store/sqlite"
)

const placedOrdersTable = "CREATE TABLE IF NOT EXISTS placed_orders (order_id TEXT PRIMARY KEY, customer TEXT)"

// updatePlacedOrders keeps an inline read model: the orders that wait for their payment. Its rows commit together with
// the events, so a client sees its own change at once.
func updatePlacedOrders(ctx context.Context, tx *sqlite.Tx, owner string, events []Event) (err error) {
	for _, event := range events {
		switch e := event.(type) {
		case Placed:
			_, err = tx.SQL.ExecContext(ctx, "INSERT INTO placed_orders VALUES (?, ?)", owner, e.Customer)
		case Paid, Cancelled:
			err = deletePlacedOrder(ctx, tx, owner)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func deletePlacedOrder(ctx context.Context, tx *sqlite.Tx, order string) error {
	_, err := tx.SQL.ExecContext(ctx, "DELETE FROM placed_orders WHERE order_id = ?", order)
	return err
}

// showPlacedOrders answers with the customer of each order that waits for its payment.
func showPlacedOrders(db *sqlite.Store) http.Handler {
	return show(func(r *http.Request) (any, error) {
		rows, err := db.DB().QueryContext(r.Context(), "SELECT order_id, customer FROM placed_orders")
		if err != nil {
			return nil, err
		}
		defer func() { _ = rows.Close() }()
		customers := map[string]string{}
		for rows.Next() {
			var order, customer string
			if err := rows.Scan(&order, &customer); err != nil {
				return nil, err
			}
			customers[order] = customer
		}
		return customers, rows.Err()
	})
}
