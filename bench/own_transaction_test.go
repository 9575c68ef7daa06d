package bench

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// BenchmarkOwnTransaction compares transactions that the caller begins, and that insert a row of the caller's and a job. Each flush to
// disk is delayed, as on a hosted database. The commits that wait meanwhile share it, unless they queue for a lock.
func BenchmarkOwnTransaction(b *testing.B) {
	for _, flush := range []time.Duration{0, 2 * time.Millisecond, 20 * time.Millisecond} {
		b.Run(fmt.Sprint("flush=", flush), func(b *testing.B) {
			config := newMeteredDatabase(b).Config()
			config.ConnConfig.RuntimeParams["commit_delay"] = fmt.Sprint(flush.Microseconds())
			config.ConnConfig.RuntimeParams["commit_siblings"] = "0"
			pool := openLifePool(b, config)
			ctx := b.Context()
			_, err := pool.Exec(ctx, "CREATE TABLE orders (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY)")
			must(b, err)

			must(b, postgres.Migrate(ctx, pool, nil))
			db, err := postgres.New(ctx, pool, nil)
			must(b, err)
			defer db.Close()
			kind := occurrence.Define[job]("job", occurrence.JobOptions{})
			_, err = kind.Record(ctx, db, job{}, nil)
			must(b, err)

			migrator, err := rivermigrate.New(riverpgxv5.New(pool), &rivermigrate.Config{Logger: quiet})
			must(b, err)
			_, err = migrator.Migrate(ctx, rivermigrate.DirectionUp, nil)
			must(b, err)
			peer, err := river.NewClient(riverpgxv5.New(pool), &river.Config{Logger: quiet})
			must(b, err)

			withOrder := func(ctx context.Context, enqueue func(pgx.Tx) error) error {
				return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
					if _, err := tx.Exec(ctx, "INSERT INTO orders DEFAULT VALUES"); err != nil {
						return err
					}
					return enqueue(tx)
				})
			}
			ours := func() error {
				var joined *postgres.Tx
				err := withOrder(ctx, func(tx pgx.Tx) error {
					joined = db.Tx(tx)
					_, err := kind.Record(ctx, joined, job{1}, nil)
					return err
				})
				if err == nil {
					joined.Committed()
				}
				return err
			}
			theirs := func() error {
				return withOrder(ctx, func(tx pgx.Tx) error {
					_, err := peer.InsertTx(ctx, tx, job{1}, nil)
					return err
				})
			}
			turnOf := func(call func() error) turn {
				return func() float64 {
					began := time.Now()
					calls := callFor(b, callers, scaled(time.Second), call)
					return float64(calls) / time.Since(began).Seconds()
				}
			}
			compareTurns(b, "commits/s", "x-river", turnOf(ours), turnOf(theirs))
		})
	}
}
