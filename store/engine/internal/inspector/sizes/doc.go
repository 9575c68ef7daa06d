// Package sizes reports how many records of each kind a store has, and how much space they take.
package sizes
