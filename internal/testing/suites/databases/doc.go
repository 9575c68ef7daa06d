// Package databases tests what handlers and runners rely on in a real database: the user's own transactions, the
// mistakes of handlers, pools, and processes that are killed. The public packages test their rules on one backend, so
// that their tests need no server. What every backend must do is in package storetest.
package databases
