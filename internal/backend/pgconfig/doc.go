// Package pgconfig configures connections to Postgres, for the store and for the commands. Both use it, so that a
// connection string leads them to the same server, and gives the same errors.
package pgconfig
