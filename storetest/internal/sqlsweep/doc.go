// Package sqlsweep has only tests. They break the SQL of examples/sqlstore mechanically, one change at a time, and
// check that the suite finds each change that could harm a user. The mutants of package selftest are faults that
// somebody has thought of, whereas these follow from the statements that the example sends.
package sqlsweep
