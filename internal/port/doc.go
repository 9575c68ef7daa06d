// Package port is the one way from the library's public packages into the engine, for what the frozen public interfaces can't say.
//
//   - An operation that only our own packages need is a method of the [Port], with ordinary parameters.
//   - What must travel with a public call, because a user's wrapper has to see that call, is one of the [Marks].
//   - The files find*.go are the only code that knows about users' wrappers.
//
// The packages below declare the types that pass through the port.
package port
