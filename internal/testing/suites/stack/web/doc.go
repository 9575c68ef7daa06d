// Package web tests package idempotency with the real servers, adapters and clients that docs/guides/http.md and its
// reference name.
package web
