// Package crashes has the ladders of storetest.CrashLadder and storetest.CrashAppends. They run the test binary as a child process
// that kills itself, and check what is left in the database.
package crashes
