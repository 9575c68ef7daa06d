package csgorm_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	csgorm "github.com/countersign/countersign/integrations/gorm"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gorm.io/gorm"
)

func TestGoroutinesTakeTurns(t *testing.T) {
	const rounds = 10
	statements := map[string]func(db *gorm.DB, id string) error{
		"find":  func(db *gorm.DB, _ string) error { return db.Find(&[]Order{}).Error },
		"count": func(db *gorm.DB, _ string) error { return db.Model(&Order{}).Count(new(int64)).Error },
		"row":   func(db *gorm.DB, _ string) error { return db.Raw("SELECT 1, 2").Row().Scan(new(int), new(int)) },
		"scan": func(db *gorm.DB, _ string) error {
			return db.Raw("SELECT 1, 2 LIMIT 0").Scan(&[]map[string]any{}).Error
		},
		"maps": func(db *gorm.DB, _ string) error {
			return db.Raw("SELECT 1, 2, 3 LIMIT 0").Find(&[]map[string]any{}).Error
		},
		"create": create,
		"insert": create,
		"transaction": func(db *gorm.DB, id string) error {
			return db.Transaction(func(tx *gorm.DB) error {
				return tx.Transaction(func(tx *gorm.DB) error { return create(tx, id) })
			})
		},
	}
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.openJoining(t)
		require.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(ctx context.Context, _ *csgorm.Tx) error {
			var running sync.WaitGroup
			for name, run := range statements {
				running.Go(func() {
					for i := range rounds {
						assert.NoError(t, run(orm.WithContext(ctx), fmt.Sprint(name, i)), name)
					}
				})
			}
			running.Wait()
			return nil
		}))
		assert.Len(t, takeOrders(t, orm), 3*rounds)
	})
}

// All statements share one wait, so the test takes it once for each kind of rows.
func TestReadsBesideOpenRowsFail(t *testing.T) {
	const query = "SELECT generate_series(1, 3)"
	for name, open := range map[string]func(db *gorm.DB) (finish func() error){
		"rows": func(db *gorm.DB) func() error {
			rows, err := db.Raw(query).Rows()
			if err != nil {
				return func() error { return err }
			}
			return func() error { return errors.Join(rows.Close(), rows.Err()) }
		},
		"row": func(db *gorm.DB) func() error {
			row := db.WithContext(context.WithoutCancel(db.Statement.Context)).Raw(query).Row()
			return func() error { return row.Scan(new(int)) }
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, orm := setups["postgres"].openJoining(t)
			require.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
				finish := open(tx.DB)
				assertRefused(t, []error{tx.DB.Find(&[]Order{}).Error, tx.DB.Raw("SELECT 1").Row().Scan(new(int))}, "still open")
				require.NoError(t, finish())
				return create(tx.DB, "b")
			}))
			assert.Equal(t, []string{"b"}, takeOrders(t, orm))
		})
	}
}

func TestOpenResultWithoutRowsHoldsUpNoStatement(t *testing.T) {
	const update = "UPDATE orders SET id = id WHERE id = ?"
	for _, isPrepared := range []bool{false, true} {
		s := setups["postgres"]
		s.isPrepared = isPrepared
		db, orm := s.openJoining(t)
		require.NoError(t, csgorm.On(db, orm).InTx(t.Context(), func(ctx context.Context, tx *csgorm.Tx) error {
			require.NoError(t, tx.DB.Raw(update, "a").Row().Err())
			require.NoError(t, create(tx.DB, "a"))

			updated, err := orm.WithContext(ctx).Raw(update, "a").Rows()
			require.NoError(t, err)
			defer updated.Close()
			require.NoError(t, create(tx.DB, "b"))

			empty, err := tx.DB.Raw("SELECT * FROM orders LIMIT 0").Rows()
			require.NoError(t, err)
			defer empty.Close()
			require.NoError(t, create(tx.DB, "c"))
			columns, err := empty.Columns()
			assert.Contains(t, columns, "id")
			return errors.Join(err, updated.Err(), empty.Err())
		}))
		assert.Equal(t, []string{"a", "b", "c"}, takeOrders(t, orm))
	}
}

func TestIgnoredWriteBesideOpenRowsCommitsNothing(t *testing.T) {
	for name, write := range map[string]func(db *gorm.DB) error{
		"create":    func(db *gorm.DB) error { return create(db, "b") },
		"exec":      func(db *gorm.DB) error { return db.Exec("DELETE FROM orders").Error },
		"returning": func(db *gorm.DB) error { return db.Raw("DELETE FROM orders RETURNING id").Scan(new(string)).Error },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db, orm := setups["postgres"].openJoining(t)
			var ignored error
			err := csgorm.On(db, orm).InTx(t.Context(), func(_ context.Context, tx *csgorm.Tx) error {
				require.NoError(t, create(tx.DB, "a"))
				rows, err := tx.DB.Model(&Order{}).Rows()
				require.NoError(t, err)
				defer rows.Close()
				for rows.Next() {
					ignored = write(tx.DB)
				}
				return rows.Err()
			})
			assertRefused(t, []error{ignored, err}, "still open")
			assert.Empty(t, takeOrders(t, orm))
		})
	}
}

// A pausedOrder stops inside GORM's default transaction, so that a test can order the steps of two writes.
type pausedOrder struct {
	ID            string
	before, after func() error
}

func (pausedOrder) TableName() string              { return "orders" }
func (o *pausedOrder) BeforeCreate(*gorm.DB) error { return o.before() }
func (o *pausedOrder) AfterCreate(*gorm.DB) error  { return o.after() }

// The first write has its row when the second begins, and ends before the second has its own.
func TestOverlappingWritesEndInAnyOrder(t *testing.T) {
	onEachSetup(t, func(t *testing.T, s setup) {
		db, orm := s.openJoining(t)
		for _, c := range []struct {
			first, second error
			want          []string
		}{{nil, nil, []string{"a", "b"}}, {nil, errMine, []string{"a"}}, {errMine, nil, []string{}}} {
			err := csgorm.On(db, orm).InTx(t.Context(), func(ctx context.Context, _ *csgorm.Tx) error {
				hasBegun, mayGoOn := make(chan struct{}), make(chan struct{})
				second := &pausedOrder{ID: "b", after: func() error { return c.second }, before: func() error {
					close(hasBegun)
					<-mayGoOn
					return nil
				}}
				var running sync.WaitGroup
				orm.WithContext(ctx).Create(&pausedOrder{ID: "a", before: func() error { return nil }, after: func() error {
					running.Go(func() { orm.WithContext(ctx).Create(second) })
					<-hasBegun
					return c.first
				}})
				close(mayGoOn)
				running.Wait()
				return nil
			})
			if c.first == nil {
				assert.NoError(t, err)
			} else {
				assert.ErrorContains(t, err, "one after another")
			}
			assert.Equal(t, c.want, takeOrders(t, orm))
		}
	})
}
