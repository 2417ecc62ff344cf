"""Chooses the environment variables that confined code gets from its owner.

A variable is passed on by its whole name, never by a prefix: libraries keep their credentials under
the same prefixes as their settings, as NVIDIA_API_KEY shows. No name here may hold a secret.
"""

from __future__ import annotations

import os
from collections.abc import Iterable

SOFTWARE = (
    *("PATH", "LD_LIBRARY_PATH"),
    *("PYTHONPATH", "PYTHONHOME", "PYTHONNOUSERSITE", "VIRTUAL_ENV"),
)
LOCALE = (
    *("LANG", "TZ", "LC_ALL", "LC_COLLATE", "LC_CTYPE"),
    *("LC_MESSAGES", "LC_MONETARY", "LC_NUMERIC", "LC_TIME"),
)
CPUS = (
    *("OMP_NUM_THREADS", "OMP_THREAD_LIMIT", "OMP_DYNAMIC", "OMP_PLACES", "OMP_PROC_BIND"),
    *("OMP_SCHEDULE", "OMP_STACKSIZE", "OMP_WAIT_POLICY"),
    *("MKL_NUM_THREADS", "MKL_DYNAMIC", "MKL_CBWR", "MKL_THREADING_LAYER"),
    *("MKL_SERVICE_FORCE_INTEL", "KMP_AFFINITY", "KMP_BLOCKTIME", "KMP_DUPLICATE_LIB_OK"),
    "THP_MEM_ALLOC_ENABLE",
)
GPUS = (
    *("CUDA_VISIBLE_DEVICES", "CUDA_DEVICE_ORDER", "CUDA_HOME", "CUDA_PATH"),
    *("CUDA_DEVICE_MAX_CONNECTIONS", "CUDA_LAUNCH_BLOCKING", "CUDA_MODULE_LOADING"),
    *("CUBLAS_WORKSPACE_CONFIG", "NVIDIA_VISIBLE_DEVICES", "NVIDIA_TF32_OVERRIDE"),
    *("HIP_VISIBLE_DEVICES", "ROCR_VISIBLE_DEVICES", "HSA_OVERRIDE_GFX_VERSION"),
    *("ZE_AFFINITY_MASK", "ONEAPI_DEVICE_SELECTOR"),
    *("PYTORCH_ALLOC_CONF", "PYTORCH_CUDA_ALLOC_CONF", "PYTORCH_HIP_ALLOC_CONF"),
    *("PYTORCH_NVML_BASED_CUDA_CHECK", "PYTORCH_ENABLE_MPS_FALLBACK"),
    "PYTORCH_MPS_HIGH_WATERMARK_RATIO",
)


def passed_on(further_names: Iterable[str]) -> dict[str, str]:
    """Return this process's variables that have one of the names above, or of `further_names`."""
    names = sorted({*SOFTWARE, *LOCALE, *CPUS, *GPUS, *further_names})
    return {name: os.environ[name] for name in names if name in os.environ}
