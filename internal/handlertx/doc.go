// Package handlertx has what package idempotency, the integrations and the stores must tell each other about a handler's
// transaction, beyond the frozen interface once.Tx.
package handlertx
