// Package outbox has the cases of effects and messages, and of the relays that publish them. It opens the store with package
// session.
package outbox
