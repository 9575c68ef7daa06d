package engine

import (
	"context"

	"github.com/countersign/countersign/store/driver"
)

var (
	lockProperty    = storeByName.locked()
	propertiesAfter = storeTable.query("", "name")
)

// readProperty returns a property of the store, or "" if it is not set. q is storeByName or lockProperty.
func readProperty(ctx context.Context, r driver.Reader, q *query[storeRow], name string) (string, error) {
	read := q.find(storeRow{Name: name})
	if err := r.Read(ctx, &read.Read); err != nil || read.Found.Len() == 0 {
		return "", err
	}
	return read.row(0).Value, nil
}

// writeProperty sets a property that the transaction has read with lockProperty. A missing row can't be locked, so it is inserted: if
// another transaction was faster, the driver repeats this one.
func writeProperty(ctx context.Context, tx driver.Tx, name, before, value string) error {
	write := storeTable.put
	if before == "" {
		write = storeTable.insert
	}
	return tx.Write(ctx, write(storeRow{name, value}).Write)
}
