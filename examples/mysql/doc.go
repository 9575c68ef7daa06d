// Package mysql is an example of a backend: countersign on MySQL, written with nothing but the library's public API.
//
// Start with [Open], and write your own rows with the methods of [Tx]:
//
//	db, err := mysql.Open(ctx, "user:password@tcp(localhost)/shop", nil)
//	answer, err := once.Do(ctx, db, message, func(ctx context.Context, tx *mysql.Tx) (string, error) {
//		_, err := tx.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", message.ID)
//		return "placed", err
//	})
//
// The guide is docs/core/backends.md. The README beside this file says in which order to read the code, and what the
// example lacks compared with the library's own backends.
package mysql
