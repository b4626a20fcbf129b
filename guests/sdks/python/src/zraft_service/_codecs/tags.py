"""The first byte of each kind of value in a row."""

END = 0
UNIT = 1
NONE = 2
SOME = 3
FALSE = 4
TRUE = 5
U8 = 6
U16 = 7
U32 = 8
U64 = 9
U128 = 10
S64 = 11
S128 = 12
F32 = 13
F64 = 14
CHAR = 15
STRING = 16
BYTES = 17
LIST = 18
MAP = 19
NEW_NAME = 20
NAME = 21
PACKED = 22

SMALL = 128
"""This and the higher tags are the integers 0 to 127."""

WIDTHS = {U8: 1, U16: 2, U32: 4, U64: 8, U128: 16, S64: 8, S128: 16, F32: 4, F64: 8, CHAR: 4}
"""The number of bytes that follow these tags."""
