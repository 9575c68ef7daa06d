// Package events has the cases of events, of the feed of owners, and of projections. It opens the store with package session.
package events
