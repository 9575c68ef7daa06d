// Package durable runs state machines whose state survives a crash of the process. The
// state of one machine belongs to an owner, for example one order.
//
// [Host] runs a [Machine] of your own types on any [Store]. Each message is one commit,
// which writes everything or nothing: the message's id, new events or a new snapshot,
// requests for external effects, and how earlier effects ended. If the message is
// delivered again, the result is the position of that commit. After another process has
// taken over the owner, a fence refuses the writes of the old one.
//
// Package [github.com/countersign/countersign/durable/proof] compares the histories of owners,
// and [github.com/countersign/countersign/durable/rules] is for those who implement a store.
// The guide is docs/advanced/owners.md.
package durable
