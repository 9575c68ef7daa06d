// Package server implements the service of store.proto on a store. It is what remote.NewHandler returns.
//
// A request passes these steps, and nothing is written unless it passes all of them:
//
//  1. The caller is authenticated (access.go), and its headers are checked (http.go).
//  2. The table in call.go says which rights permit the call. A caller that has none of them is denied before the body
//     is read.
//  3. The body is read and decoded, as far as the server has memory for it (receive.go, memory.go).
//  4. The call's own function converts the request, checks its scope (access.go) and its form, and calls the store.
//
// Any server of a store can take any call. So what a server remembers only saves work, or limits it: the tickers of schedules, the
// watchers of cancellations, and the counts of open streams. attend.go has the protocol for workers that disconnect.
package server
