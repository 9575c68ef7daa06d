// Package install tests that users can install each module and the command, without a tag and
// without a replace line. Go installs commits, so the tests see HEAD and not the working tree.
package install
