package txn

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// ReadProperty returns a property of the store, or "" if it is not set. q is schema.PropertyByName or schema.LockProperty.
func ReadProperty(ctx context.Context, r driver.Reader, q *table.Query[schema.PropertyRow], name string) (string, error) {
	read := table.Find(q, schema.PropertyRow{Name: name})
	if err := r.Read(ctx, &read.Read); err != nil || read.Found.Len() == 0 {
		return "", err
	}
	return read.Row(0).Value, nil
}

// WriteProperty sets a property that the transaction has read with schema.LockProperty. A missing row can't be locked, so it is inserted: if
// another transaction was faster, the driver repeats this one.
func WriteProperty(ctx context.Context, tx driver.Tx, name, before, value string) error {
	write := table.Put[schema.PropertyRow]
	if before == "" {
		write = table.Insert[schema.PropertyRow]
	}
	return tx.Write(ctx, write(schema.PropertyTable, schema.PropertyRow{Name: name, Value: value}).Write)
}
