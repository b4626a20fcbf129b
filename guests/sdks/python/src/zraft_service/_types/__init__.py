"""The types of keys, rows, arguments and results: `model` defines them, and `resolve` reads them from annotations."""
