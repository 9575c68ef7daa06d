package mysql_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/examples/mysql"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/storetest"
)

func TestDriver(t *testing.T) {
	server := needServer(t)
	storetest.RunDriver(t, func(t *testing.T) storetest.OpenDriver {
		dsn := server.dsn(server.database(t))
		return func(ctx context.Context) (driver.Driver, error) {
			db, err := mysql.Open(ctx, dsn, &mysql.Options{BusyTimeout: patience})
			if err != nil {
				return nil, err
			}
			t.Cleanup(func() { _ = db.Close() })
			return engine.DriverOf(db.Store), nil
		}
	})
}

func TestConformance(t *testing.T) {
	storetest.Run(t, harness(needServer(t), needVariable(t, controlVariable)))
}

func harness(server *server, control string) storetest.Harness {
	return storetest.Harness{
		New: func(t storetest.T) storetest.Opener {
			dsn := server.dsn(server.database(t))
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				return mysql.Open(ctx, dsn, &mysql.Options{
					BusyTimeout: patience,
					Clock:       o.Clock,
					Dial:        o.Dial,
					Faults:      o.Faults,
					Keys:        o.Keys,
					Telemetry:   o.Telemetry,
				})
			}
		},
		Plant: func(ctx context.Context, b storetest.Backend, img durable.Image) error {
			return engine.Plant(ctx, b.(*mysql.Store).Store, img)
		},
		WriteRow: func(ctx context.Context, _ storetest.Backend, tx store.Backend, id string) error {
			return placeOrder(ctx, tx.(*mysql.Tx), id)
		},
		CountRows: func(ctx context.Context, b storetest.Backend, id string) (int, error) {
			return countOrders(ctx, b.(*mysql.Store), id)
		},
		Endings:  endings,
		Kill:     func(ctx context.Context, _ storetest.Backend) error { return restart(ctx, control) },
		Wire:     true,
		Faults:   true,
		Parallel: true,
		Rounds:   3,
	}
}

func placeOrder(ctx context.Context, tx *mysql.Tx, id string) error {
	_, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", id)
	return err
}

func countOrders(ctx context.Context, db *mysql.Store, id string) (n int, err error) {
	err = db.DB().QueryRowContext(ctx, "SELECT COUNT(*) FROM orders WHERE id = ?", id).Scan(&n)
	return n, err
}
