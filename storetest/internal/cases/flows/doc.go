// Package flows has the cases of flows. Their requests have no public methods, so the cases run package flow on the store. It opens
// the store with package session.
package flows
