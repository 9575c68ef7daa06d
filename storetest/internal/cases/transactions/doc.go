// Package transactions has the cases of transactions, and of callers that send requests at the same time. It opens the store with
// package session.
package transactions
