# shellcheck shell=bash
# Version 0.5.0, with the entries of level 9 that 5379f1f lacks. Neither log is compacted.
#
# - The backend `accounts` was overloaded, and dropped the writes with the IDs 108 to 158.
# - The service `catalog` was upgraded, which converted a table and built two indexes. An import of the items 101 to 103
#   then ran out of fuel at the second, so verdicts skip three of its entries.

export XDG_CACHE_HOME=$PWD/cache
replays_to accounts 67 ae3d884b24272eb96aa003dfd24350dd
replays_to catalog 19 2094cac2a88f55e11c2337551e4cf7ea
mentions 'session 6 dropped write 59' zraft store dump n0 --peer accounts
mentions 'verdict: skip entry 17 (out of fuel' zraft store dump n0 --peer catalog
share_compiled_code

use_ports 7881
export ZRAFT_NODES=${nodes[0]}
start_nodes --config zraft.toml

prints_json '{"applied":{"107":1,"159":1,"199":1}}' zraft query accounts '{"view":{"applied":{"from":107,"limit":10}}}'

prints 700 zraft query catalog deposit 1
prints 1 zraft query catalog by-group 7
prints '[7]' zraft query catalog by-name 'item 7'
prints '[101]' zraft query catalog by-name small
prints null zraft query catalog get 102
prints null zraft query catalog get 103
