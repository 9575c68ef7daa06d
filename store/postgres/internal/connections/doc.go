// Package connections has what the stores on one Postgres pool share: the connections outside the pool, the limit for long
// transactions, the listener for notifications, and the detection of poolers. It knows no table.
package connections
