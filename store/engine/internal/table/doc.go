// Package table gives typed access to the rows of a driver: tables of Go structs, and their queries, writes and scans.
//
//   - Every query follows the primary key or an index. One that doesn't panics when it is declared.
//   - Tables, queries and changes are declared once, as package variables, and never modified. Drivers cache a statement for each
//     pointer.
//   - Times are stored in microseconds, and come back in UTC. An unsigned integer keeps its bits.
package table
