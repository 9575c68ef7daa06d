// Package model computes the expected answer to each request about owners, events, observers, receipts and jobs, and compares
// answers. It calls no store.
package model
