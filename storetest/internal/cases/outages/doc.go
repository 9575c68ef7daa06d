// Package outages has the cases in which a request is interrupted: its context ends, its handle is closed, its connection fails, or
// the server is killed. It opens the store with package session.
package outages
