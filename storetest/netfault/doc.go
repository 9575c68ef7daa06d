// Package netfault simulates network faults for the tests of backends that use a server. It can lose requests and replies, cut,
// delay or silence connections, and refuse new ones.
//
// Start with [Listen], which starts a [Proxy] in front of a server. The backend under test connects to the proxy's address, and
// the test arms faults:
//
//	lost := proxy.LoseReply([]byte("commit"))
//	_, err := db.CommitOwner(ctx, commit) // the server commits, but the caller gets no reply
//	<-lost.Struck()
//
// The guide is docs/core/backends.md.
//
// [Dialer] calls a function before and after every read and write of a client's
// connections. With it, [github.com/countersign/countersign/storetest.CrashLadder] can
// kill the client at each of them.
package netfault
