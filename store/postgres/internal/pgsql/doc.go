// Package pgsql turns the engine's reads and writes into statements for Postgres, and says which settings their plans need.
// It sends nothing.
package pgsql
