// Package command is the operators' command, with its console, for a backend of your own. The command countersign is built on it,
// and opens only SQLite, Postgres and MongoDB. This package links none of their drivers.
//
// Call [Main] with a [Program], which has a name and a function that opens your backend:
//
//	func main() {
//		command.Main(command.Program{Name: "shopctl", Open: open})
//	}
//
//	func open(ctx context.Context, req command.Request) (command.Backend, error) {
//		if req.Access == command.Create {
//			return mydb.Open(ctx, req.Database, &mydb.Options{Keys: req.Keys})
//		}
//		return mydb.OpenExisting(ctx, req.Database, &mydb.Options{Keys: req.Keys})
//	}
//
// The guide is docs/run/operating.md, and docs/reference/command.md says what differs from the command countersign.
//
// The input of scripts on Windows is accepted: a list can have its line ends, and a JSON value can have a byte order
// mark. With that mark, a value on the standard input can also be in UTF-16. Any other value must be in UTF-8.
package command
