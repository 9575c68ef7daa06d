// Package csgorm gives your handlers a *gorm.DB, so that what they write with GORM commits together with their answer, once.
//
// Start with [On], which returns the database to pass to [once.Do] or to package idempotency. Your handler then gets a [Tx]:
//
//	answer, err := once.Do(ctx, csgorm.On(db, gormDB), msg, func(ctx context.Context, tx *csgorm.Tx) (string, error) {
//		if err := tx.DB.Create(&order).Error; err != nil {
//			return "", err
//		}
//		return order.ID, tx.Record(ctx, "send-invoice", order.ID, order)
//	})
//
// The guide is docs/guides/stack.md.
//
// Code that uses a global *gorm.DB with the handler's context joins the transaction through a [JoiningPool].
// That type's documentation has the rules for goroutines, isolation levels and dbresolver. These apply too:
//
//   - Transaction and Begin set a savepoint. Rolling it back also undoes the jobs that you have enqueued since.
//   - Inside them, write only through the handle that they give you, or a rollback makes the handler fail.
//   - For another database of dbresolver, open a separate handle.
//   - The *sql.DB of GORM's DB method never joins the transaction. [SQLTx] returns the *sql.Tx.
//
// The package works on Postgres, and on SQLite with gorm.io/driver/sqlite or github.com/glebarez/sqlite. It registers no
// SQLite driver.
package csgorm
