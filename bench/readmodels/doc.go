// Package readmodels measures owners, observers and projections, and compares them with hallgren/eventsourcing and with
// plain SQL. It has only benchmarks. docs/reference/performance.md and bench/README.md describe them, and
// "make bench PARTS='commands read-models live rebuild'" fills its tables.
package readmodels
