// Package untyped lets code without type parameters work with the values and the transactions of a user's types.
//
// Go compiles a generic function again for each struct type that it is used with, in the user's package, and after each edit of that
// package. It does the same for all methods of a generic type, even for those that nobody calls. So the generic API of packages
// occurrence, flow, durable and once is only a shell. It converts its arguments, and calls code that is compiled once, with the library.
//
// # Conventions
//
//   - A value of the user's type T is passed as an any that holds a *T. The pointer keeps T known if that is an interface, and lets
//     package json find the methods with a pointer receiver.
//   - Without a value, T is passed as a [reflect.Type].
//   - A user's function is wrapped in a function literal that takes and returns such pointers. A nil function stays nil, so that the
//     untyped code can refuse it.
//   - A shell has no other logic, and calls no other generic function with T, because Go would compile that one again too.
//   - The directive go:noinline marks a shell or its callee where that saves code. Go makes up to three wrappers of each generic method,
//     and would copy a small body into each of them, with its function literals.
//
// TestShellsStayThin in internal/testing/repo limits the machine code that each further type costs a user.
package untyped
