// Chooses RocksDB's CRC-32C code when the program runs. On x86, RocksDB chooses it at compile time,
// and many virtual processors lack the instructions. source.rs compiles each of these namespaces
// from RocksDB's util/crc32c.cc.

#include <cpuid.h>

#include "util/crc32c.h"

#define DECLARE(variant)                                       \
  namespace rocksdb::variant {                                 \
  decltype(crc32c::IsFastCrc32Supported) IsFastCrc32Supported; \
  decltype(crc32c::Extend) Extend;                             \
  decltype(crc32c::Crc32cCombine) Crc32cCombine;               \
  }

DECLARE(crc32c_portable)
DECLARE(crc32c_sse42)
DECLARE(crc32c_pclmul)

// The result is kept, because a hypervisor intercepts CPUID.
static bool Has(unsigned bits) {
  static const unsigned features = [] {
    unsigned eax, ebx, ecx = 0, edx;
    __get_cpuid(1, &eax, &ebx, &ecx, &edx);
    return ecx;
  }();
  return (features & bits) == bits;
}

// The compiler takes SSE4.2 to include POPCNT.
#define FASTEST(function)                                      \
  (!Has(bit_SSE4_2 | bit_POPCNT) ? crc32c_portable::function   \
   : Has(bit_PCLMUL)             ? crc32c_pclmul::function     \
                                 : crc32c_sse42::function)

namespace rocksdb::crc32c {

std::string IsFastCrc32Supported() { return FASTEST(IsFastCrc32Supported)(); }

uint32_t Extend(uint32_t crc, const char* data, size_t length) {
  return FASTEST(Extend)(crc, data, length);
}

uint32_t Crc32cCombine(uint32_t first, uint32_t second, size_t second_length) {
  return FASTEST(Crc32cCombine)(first, second, second_length);
}

}  // namespace rocksdb::crc32c
